//! A new variant of the command, with a state in memory. raft-actor-sqlite tests the same with a database.

use raft_actor::monitoring::HealthWarning;
use raft_actor::testing::{Rule, check};
use raft_actor::{ApplyError, EntryContext, Position, Raft, SimpleStateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;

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

    fn apply(&mut self, _: EntryContext, command: C) -> u8 {
        self.0 = command.apply(self.0);
        self.0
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
    let cluster = Cluster::in_folders(3);
    let config = |id| cluster.config(id).automatic_upgrade(false);
    let start = async |id| Raft::start_with(config(id), new::<New>()).await.unwrap();
    let (one, two, three) = tokio::join!(start(1), start(2), start(3));
    one.apply::<Sum<New>>(&New::Set { n: 7 }).await.unwrap();
    let delivered = one
        .updates(Position::Start)
        .await
        .unwrap()
        .recv_applied()
        .await;
    assert!(
        format!("{delivered:?}").contains(r"\x81\xa3Set"),
        "{delivered:?}"
    );

    three.shutdown().await.unwrap();
    let three = Raft::start_with(config(3), new::<Old>()).await.unwrap();
    wait_until("node 3 to wait", async || {
        matches!(
            three.health().await.unwrap().warnings[..],
            [HealthWarning::ProgramTooOld { .. }]
        )
    })
    .await;
    wait_until("node 2 to know the old program", async || {
        two.report().await.unwrap().members[2].missing_variants == ["Set"]
    })
    .await;
    // The others keep using the command, while node 3 waits and after it has stopped.
    let set = async |n| two.apply::<Sum<New>>(&New::Set { n }).await;
    wait_until("the command to be accepted", async || set(9).await.is_ok()).await;
    three.shutdown().await.unwrap();
    assert_eq!(set(8).await.unwrap(), 8);

    let three = start(3).await;
    assert_eq!(three.read(|sum: &Sum<New>| sum.0).await.unwrap().value, 8);
    for raft in [one, two, three] {
        raft.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn the_largest_command_is_protected_too() {
    #[derive(Serialize, Deserialize)]
    enum Large {
        Fill(String),
    }
    impl Command for Large {
        fn apply(self, _: u8) -> u8 {
            2
        }
    }
    let cluster = Cluster::in_folders(1);
    let config = || cluster.config(1).max_command_bytes(1024);
    let raft = Raft::start_with(config(), new::<Large>()).await.unwrap();
    let fill = |len| Large::Fill("x".repeat(len));
    raft.apply::<Sum<Large>>(&fill(1016)).await.unwrap_err();
    raft.apply::<Sum<Large>>(&fill(1015)).await.unwrap();
    raft.shutdown().await.unwrap();

    let raft = Raft::start_with(config(), new::<Old>()).await.unwrap();
    wait_until("the node to wait", async || {
        !raft.health().await.unwrap().warnings.is_empty()
    })
    .await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_refused_number_does_not_become_a_new_variant() {
    let cluster = Cluster::in_folders(1);
    let config = || cluster.config(1);
    let raft = Raft::start_with(config(), new::<Old>()).await.unwrap();
    let second_variant = raft_actor::Propose::new(&b"\x81\x01\x91\x07"[..]);
    raft.propose(second_variant).await.unwrap_err();
    raft.shutdown().await.unwrap();

    let raft = Raft::start_with(config(), new::<New>()).await.unwrap();
    assert_eq!(raft.read(|sum: &Sum<New>| sum.0).await.unwrap().value, 1);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_command_that_was_refused_before_the_switch_does_not_prevent_a_rollback() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Versioned;
    impl SimpleStateMachine for Versioned {
        type Command = New;
        type Response = u8;

        fn check(&self, _: EntryContext, _: &New) -> Result<(), ApplyError> {
            std::thread::sleep(std::time::Duration::from_millis(300));
            Err(ApplyError::unknown_command())
        }

        fn apply(&mut self, _: EntryContext, _: New) -> u8 {
            unreachable!("every command is refused")
        }

        fn supported_version(&self) -> u32 {
            1
        }
    }
    let cluster = Cluster::in_folders(1);
    let config = || cluster.config(1).automatic_upgrade(false);
    let raft = Raft::start_with(config(), Versioned).await.unwrap();
    let opened = raft.addr().send(raft_actor::OpenSession::default()).await;
    let session = opened.unwrap().unwrap();
    raft.apply::<Versioned>(&New::Set { n: 7 })
        .await
        .unwrap_err();
    raft.shutdown().await.unwrap();

    // The session exists already, so this command reaches the new leader while that node still replays its log.
    let raft = Raft::start_with(config(), Versioned).await.unwrap();
    let early = raft_actor::Propose::new(&b"\x81\xa3Set\x91\x07"[..]).with_id(
        raft_actor::sessions::ProposalId {
            session,
            sequence: 1,
        },
    );
    let refusal = raft.propose(early).await.unwrap_err();
    assert!(
        matches!(refusal, raft_actor::ProposeError::Refused { .. }),
        "{refusal}"
    );
    raft.shutdown().await.unwrap();

    let raft = Raft::start_with(config(), new::<Old>()).await.unwrap();
    assert_eq!(raft.apply::<Sum<Old>>(&Old::Add { n: 1 }).await.unwrap(), 2);
    raft.shutdown().await.unwrap();
}

#[test]
fn the_check_accepts_a_new_variant_but_no_other_change() {
    fn upgrade<O: Command, C: Command + std::fmt::Debug>(
        draw: fn(bool, u8) -> C,
    ) -> Option<String> {
        let command = |rng: &mut raft_actor::testing::Rng| draw(rng.bool(), rng.u8(..));
        crate::check::fix_seeds();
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
