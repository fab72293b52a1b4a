//! A new variant of the command, with a state in memory. raft-actor-sqlite tests the same with a database.

use raft_actor::testing::{Rule, TestCluster, check};
use raft_actor::{
    ApplyError, EntryContext, HealthWarning, NodeId, Position, Raft, SimpleStateMachine,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::wait_until;

/// A command that computes the next sum.
trait Command: Serialize + DeserializeOwned + Send + 'static {
    fn apply(self, sum: u8) -> u8;
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Sum<C>(u8, #[serde(skip)] std::marker::PhantomData<C>);

impl<C> Clone for Sum<C> {
    fn clone(&self) -> Self {
        Self(self.0, self.1)
    }
}

impl<C> Default for Sum<C> {
    fn default() -> Self {
        new()
    }
}

impl<C: Command> SimpleStateMachine for Sum<C> {
    type Command = C;
    type Response = u8;

    fn apply(&mut self, _: EntryContext, command: C) -> Result<u8, ApplyError> {
        self.0 = command.apply(self.0);
        Ok(self.0)
    }
}

fn new<C>() -> Sum<C> {
    Sum(1, std::marker::PhantomData)
}

/// Defines a command whose variants are given with their effects.
macro_rules! command {
    ($(#[$attribute:meta])* $name:ident($sum:ident) { $($variant:ident { $($field:ident),* } => $value:expr,)* }) => {
        #[derive(Debug, Serialize, Deserialize)]
        $(#[$attribute])*
        enum $name { $($variant { $($field: u8),* }),* }

        impl Command for $name {
            fn apply(self, $sum: u8) -> u8 {
                match self { $(Self::$variant { $($field),* } => $value),* }
            }
        }
    };
}

command!(Old(sum) { Add { n } => sum.wrapping_add(n), });
command!(New(sum) { Add { n } => sum.wrapping_add(n), Set { n } => n, });
command!(WithField(sum) { Add { n, times } => sum.wrapping_add(n.wrapping_mul(times)), });
command!(#[serde(tag = "t")] OldTagged(sum) { Add { n } => sum.wrapping_add(n), });
command!(#[serde(tag = "t")] NewTagged(sum) { Add { n } => sum.wrapping_add(n), Set { n } => n, });

#[tokio::test]
async fn a_node_that_is_rolled_back_waits_at_the_new_variant() {
    let cluster = TestCluster::new(3).unwrap();
    let config = |id| cluster.config(NodeId(id)).automatic_upgrade(false);
    let start = async |id| Raft::start_with(config(id), new::<New>()).await.unwrap();
    let (one, two, three) = tokio::join!(start(1), start(2), start(3));
    one.apply::<Sum<New>>(&New::Set { n: 7 }).await.unwrap();
    let delivered = one.subscribe(Position::Start).await.unwrap().recv().await;
    assert!(
        format!("{delivered:?}").contains(r"\x81\xa3Set"),
        "{delivered:?}"
    );

    three.shutdown().await.unwrap();
    let three = Raft::start_with(config(3), new::<Old>()).await.unwrap();
    wait_until("node 3 to wait", async || {
        matches!(
            three.health_warnings().await.unwrap()[..],
            [HealthWarning::ProgramTooOld { .. }]
        )
    })
    .await;
    let error = two.apply::<Sum<New>>(&New::Set { n: 9 }).await.unwrap_err();
    assert!(error.is_certainly_not_applied(), "{error}");
    assert_eq!(two.apply::<Sum<New>>(&New::Add { n: 1 }).await.unwrap(), 8);

    three.shutdown().await.unwrap();
    let three = start(3).await;
    assert_eq!(three.read(|sum: &Sum<New>| sum.0).await.unwrap().value, 8);
    for raft in [one, two, three] {
        raft.shutdown().await.unwrap();
    }
}

#[test]
fn the_check_accepts_a_new_variant_but_no_other_change() {
    fn upgrade<O: Command, C: Command + std::fmt::Debug>(
        draw: fn(bool, u8) -> C,
    ) -> Option<String> {
        let command = |rng: &mut raft_actor::testing::Rng| draw(rng.bool(), rng.u8(..));
        let failure = check(new::<C>, command, |sum| sum.0)
            .upgrade_from(new::<O>)
            .seeds(10)
            .try_run()
            .err()?;
        assert_eq!(failure.rule, Rule::CompatibleBeforeSwitch);
        Some(failure.details)
    }
    assert_eq!(
        upgrade::<Old, _>(|is_new, n| if is_new {
            New::Set { n }
        } else {
            New::Add { n }
        }),
        None
    );
    for details in [
        upgrade::<Old, _>(|_, n| WithField::Add { n, times: 2 }),
        upgrade::<OldTagged, _>(|_, n| NewTagged::Set { n }),
    ] {
        assert!(
            details
                .unwrap()
                .contains("add a new variant to the outermost enum")
        );
    }
}
