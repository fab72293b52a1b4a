//! Proposes commands in sessions, and writes down their outcomes.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
#[cfg(feature = "version-4")]
pub(crate) use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::{Config, OpenSession, Propose, ProposeError, Raft, StateMachine};
#[cfg(not(feature = "version-4"))]
pub(crate) use raft_actor::{ProposalId, SessionId};
use serde::Serialize;

use crate::outcome::outcome;

/// A timeout that no session reaches in a recording or in a test.
pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A client that never confirms an outcome, so that the nodes keep all of them.
pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    /// The session for all commands, except for those that test sessions.
    session: SessionId,
    /// The ids that were used, each with a label for the reader of a failed test.
    proposals: Vec<(ProposalId, String)>,
}

impl Proposer {
    /// Waits until the cluster uses the newest library version of this commit.
    pub(crate) async fn new(raft: Raft) -> Result<Self> {
        #[cfg(feature = "version-1")]
        loop {
            let versions = raft.versions().await?;
            if versions.library == versions.supported_library {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        let session = open_session(&raft, DAY).await?;
        Ok(Self {
            raft,
            session,
            proposals: Vec::new(),
        })
    }

    pub(crate) fn next_id(&mut self, label: &str) -> ProposalId {
        self.next_id_in(self.session, label)
    }

    pub(crate) fn next_id_in(&mut self, session: SessionId, label: &str) -> ProposalId {
        let sequence = self.proposals.len() as u64 + 1;
        let id = ProposalId { session, sequence };
        self.proposals.push((id, label.to_owned()));
        id
    }

    pub(crate) async fn propose(&mut self, label: &str, command: &impl Serialize) -> Result<()> {
        let id = self.next_id(label);
        self.send(id, Propose::of(command)?).await
    }

    /// Proposes bytes that `Propose::of` would not produce.
    pub(crate) async fn propose_bytes(&mut self, label: &str, command: Vec<u8>) -> Result<()> {
        let id = self.next_id(label);
        self.send(id, Propose::new(command)).await
    }

    /// Succeeds if the log has decided the proposal, whatever its outcome is.
    pub(crate) async fn send(&self, id: ProposalId, proposal: Propose) -> Result<()> {
        match self.raft.propose(proposal.with_id(id)).await {
            Ok(_)
            | Err(
                ProposeError::Refused { .. }
                | ProposeError::Cancelled
                | ProposeError::SessionExpired(_),
            ) => Ok(()),
            #[cfg(feature = "version-4")]
            Err(ProposeError::ResponseNotEncoded { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Proposes `command` every 100 ms, so that the log shows at which time a timer fires or a session expires.
    pub(crate) async fn pass_time(&mut self, ms: u64, command: &impl Serialize) -> Result<()> {
        for _ in 0..ms / 100 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.propose("time passes", command).await?;
        }
        Ok(())
    }

    /// Appends a line for each proposal to the file `outcomes`, and stops the node.
    pub(crate) async fn finish(self) -> Result<()> {
        let mut file = File::options().create(true).append(true).open("outcomes")?;
        for (id, label) in &self.proposals {
            let outcome = outcome(&self.raft, *id).await;
            writeln!(
                file,
                "{}\t{}\t{label}\t{outcome}",
                id.session.0, id.sequence
            )?;
        }

        Ok(self.raft.shutdown().await?)
    }
}

pub(crate) async fn open_session(raft: &Raft, timeout: Duration) -> Result<SessionId> {
    let session = raft.open_session(OpenSession::new().expires_after(timeout));
    Ok(session.await?.id())
}

/// Starts the node, which creates its cluster or continues it.
pub(crate) async fn lead(config: Config, machine: impl StateMachine) -> Result<Raft> {
    #[cfg(feature = "version-4")]
    let raft = Raft::start_with(config.lead(), machine).await?;
    #[cfg(not(feature = "version-4"))]
    let raft = Raft::lead_with(config, machine).await?;

    // The log of an older commit has commands that cannot be decoded, so the node doubts its state for a moment.
    #[cfg(feature = "version-4")]
    raft.read_index().await?;
    Ok(raft)
}
