//! The text for the outcome of a proposal, which the recorder stores and the tests compare.

#[cfg(not(any(test, feature = "version-4")))]
use raft_actor::ProposalId;
#[cfg(any(test, feature = "version-4"))]
use raft_actor::sessions::ProposalId;
use raft_actor::{ProposeError, Raft};

/// Asks a node for the outcome of a proposal. A response is not decoded, because nodes compare its bytes.
pub(crate) async fn outcome(raft: &Raft, id: ProposalId) -> String {
    match raft.resolve(id).await {
        Ok(Some(committed)) => {
            let response = committed.response.escape_ascii();
            format!("applied at {}: {response}", committed.index.0)
        }
        Ok(None) => "not applied".to_owned(),
        Err(ProposeError::Refused { index, reason, .. }) => {
            format!("refused at {}: {}", index.0, reason.reason())
        }
        // The earlier commits have reported this as a refusal.
        #[cfg(any(test, feature = "version-4"))]
        Err(ProposeError::ResponseNotEncoded { index, why, .. }) => {
            format!(
                "refused at {}: its response cannot be encoded: {why}",
                index.0
            )
        }
        Err(ProposeError::Cancelled) => "cancelled".to_owned(),
        Err(ProposeError::SessionExpired(_)) => "its session has ended".to_owned(),
        Err(error) => panic!("cannot resolve {id:?}: {error}"),
    }
}
