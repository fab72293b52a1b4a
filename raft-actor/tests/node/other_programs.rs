//! A new node stays away from the cluster of another program, but not from that of another release.

use std::marker::PhantomData;
use std::time::Duration;

use raft_actor::{Config, EntryContext, Raft, SimpleStateMachine, StartError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::Host;

#[derive(Serialize, Deserialize)]
struct Transfer {
    amount: u64,
}

#[derive(Serialize, Deserialize)]
enum Edit {
    Put,
    Delete,
}

/// A later release of [`Edit`].
#[derive(Serialize, Deserialize)]
enum Renamed {
    #[serde(alias = "Put")]
    Set,
    Clear,
}

#[derive(Serialize, Deserialize)]
struct Program<C>(PhantomData<C>);

impl<C> Default for Program<C> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<C: Serialize + DeserializeOwned + Send + 'static> SimpleStateMachine for Program<C> {
    type Command = C;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: C) {}
}

/// Lets a program with the command `C` join one with [`Edit`]. Returns the error, and the number of members afterwards.
async fn join<C: Serialize + DeserializeOwned + Send + 'static>(
    configure: fn(Config) -> Config,
) -> (Option<StartError>, usize) {
    let hosts = [Host::new(), Host::new()];
    let first = configure(hosts[0].config()).lead();
    let first = Raft::start_with(first, Program::<Edit>::default())
        .await
        .unwrap();
    first.read_index().await.unwrap();

    let second = configure(hosts[1].config()).join([&hosts[0].address]);
    let second = Raft::start_with(second, Program::<C>::default()).await;
    let members = first.report().await.unwrap().members.len();
    (second.err(), members)
}

#[tokio::test]
async fn a_program_with_other_commands_does_not_become_a_member() {
    let (error, members) =
        join::<Transfer>(|config| config.join_timeout(Duration::from_secs(5))).await;
    let error = error.unwrap().to_string();
    assert!(
        error.contains("another program") && error.contains(r#"["Put", "Delete"]"#),
        "{error}"
    );
    assert_eq!(members, 1);
}

#[tokio::test]
async fn a_renamed_program_and_one_with_the_cluster_name_can_join() {
    let joined = tokio::join!(
        join::<Renamed>(|config| config),
        join::<Transfer>(|config| config.cluster_name("shop")),
    );
    assert!(matches!(joined, ((None, 2), (None, 2))), "{joined:?}");
}
