//! Conditions that resemble each other have different errors.

use std::time::Duration;

use raft_actor::errors::{JoinError, SnapshotError};
use raft_actor::members::Invite;
use raft_actor::messages::TakeSnapshot;
use raft_actor::{EntryContext, SimpleStateMachine};
use raft_actor::{
    MembershipError, NodeFailure, Position, ProposeError, Raft, RaftActor, StartError,
};

use crate::support::{Adder, Cluster, Host, Requests};

#[actix::test]
async fn a_cluster_that_has_not_formed_says_so() {
    let mut cluster = Cluster::without_sockets(3);
    cluster.spawn(1);
    assert_eq!(
        cluster[1].ask(TakeSnapshot).await,
        Err(SnapshotError::NotFormed)
    );
    let invited = cluster[1].ask(Invite::new("memory/invited:1")).await;
    assert_eq!(invited.unwrap_err(), MembershipError::NotFormed);
}

#[actix::test]
async fn commands_that_a_channel_may_have_lost_are_no_failure_of_the_disk() {
    let cluster = Cluster::without_sockets(3)
        .configure(|config| config.propose_timeout(Duration::from_millis(50)));
    let raft = cluster.handle(1).await;
    let (sender, _receiver) = raft.channels(Position::Start).await.unwrap();
    for command in ["a", "b"] {
        sender.send(command).await.unwrap();
    }

    let failure = raft.shutdown().await.unwrap_err();
    assert!(
        matches!(failure, NodeFailure::UnconfirmedCommands { count: 2, .. }),
        "{failure}"
    );
}

#[actix::test]
async fn a_bad_first_state_and_a_bad_list_have_their_own_errors() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    std::fs::write(&file, "no state").unwrap();
    let config = Host::new().config().lead().first_state(file);
    let error = RaftActor::start_with(config, Adder::default())
        .await
        .unwrap_err();
    assert!(matches!(error, StartError::FirstState(_)), "{error}");

    let error = RaftActor::start(Host::new().config().cluster([""; 0]))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            StartError::Join(JoinError::ListLength { len: 0, .. })
        ),
        "{error}"
    );
}

/// Has the commands of [`Adder`], but another type of response.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct OtherResponse;

impl SimpleStateMachine for OtherResponse {
    type Command = crate::support::Command;
    type Response = bool;

    fn apply(&mut self, _: EntryContext, _: Self::Command) -> bool {
        true
    }
}

#[actix::test]
async fn a_response_of_another_type_belongs_to_an_applied_command() {
    let cluster = Cluster::adders(1).start();
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    let error = raft
        .apply::<OtherResponse>(&crate::support::Command::Add(3))
        .await
        .unwrap_err();
    assert!(
        matches!(error, ProposeError::ResponseNotDecoded { .. }),
        "{error}"
    );
    assert!(!error.is_certainly_not_applied());
    assert_eq!(cluster[1].sum_and_count().await, (3, 1));
}
