//! A node reproduces the outcomes of its commands, or does not start.

use std::collections::HashMap;
use std::fmt::Debug;
use std::time::Duration;

use raft_actor::testing::{Rng, Rule, check};
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, ProposeError, SimpleStateMachine,
    SnapshotWriter, StateMachine,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::releases::*;
use super::*;
use crate::support::{in_time, wait_until};

const LINES: [&str; 2] = ["ann: one", "?: two"];

/// Commits [`LINES`] with the first release, and two commands that it refuses. One of them is garbage.
async fn write_history(cluster: &Cluster) -> Vec<Raft> {
    let nodes = start_all::<First>(cluster).await;
    let notebook = nodes[0].of::<Notebook<First>>();
    notebook
        .apply(&First::new("one", Some("ann")))
        .await
        .unwrap();
    notebook
        .apply(&First::new("", Some("bob")))
        .await
        .unwrap_err();
    nodes[0]
        .propose(&b"\x82\xa4junk\x01\xc1"[..])
        .await
        .unwrap_err();
    notebook.apply(&First::new("two", None)).await.unwrap();
    nodes
}

/// Tries the release `R` on one node, on three after a joint stop, and on one of three that keep running.
async fn assert_refused<R: Release>(expected: &str) {
    for (size, is_rolling) in [(1, false), (3, false), (3, true)] {
        let cluster = new_cluster(size);
        let mut nodes = write_history(&cluster).await;
        let first_stopped = if is_rolling { size } else { 1 };
        stop_all(nodes.split_off(first_stopped as usize - 1)).await;

        for id in first_stopped..=size {
            for _ in 0..2 {
                let error = refusal(&cluster, id, Notebook::<R>::default()).await;
                let has_ways_out =
                    error.contains("previous program") && error.contains("supported_version");
                assert!(
                    error.contains(expected) && error.contains("of entry ") && has_ways_out,
                    "{error}"
                );
                assert!(!error.contains("ann"), "{error}");
            }
            nodes.push(cluster.handle_with(id, Notebook::<First>::default()).await);
        }

        for node in &nodes {
            assert_eq!(lines::<First>(node).await, LINES);
        }
        stop_all(nodes).await;
    }
}

#[tokio::test]
async fn a_renamed_field_fails_the_start() {
    assert_refused::<RenamedText>("(missing field `body`), which this node has applied").await;
}

#[tokio::test]
async fn a_renamed_option_fails_the_start() {
    assert_refused::<RenamedOption>("the field `author` in `RenamedOption`").await;
}

#[tokio::test]
async fn a_dropped_option_fails_the_start_also_with_a_new_version() {
    assert_refused::<DroppedOption>("the field `author`").await;
    assert_refused::<DroppedInNewVersion>("the field `author`").await;
}

#[tokio::test]
async fn a_new_validation_fails_the_start() {
    assert_refused::<NeedsAuthor>("which this node has applied").await;
}

#[tokio::test]
async fn a_removed_validation_fails_the_start() {
    assert_refused::<AcceptsEmpty>("which this node has refused").await;
}

/// Returns the lines after a restart with the release `R`.
async fn restart_with<R: Release>(cluster: &Cluster) -> Vec<String> {
    let nodes = start_all::<R>(cluster).await;
    let lines = lines::<R>(&nodes[0]).await;
    stop_all(nodes).await;
    lines
}

#[tokio::test]
async fn harmless_releases_start() {
    let cluster = new_cluster(1);
    stop_all(write_history(&cluster).await).await;

    assert_eq!(restart_with::<Reworded>(&cluster).await, LINES);
    assert_eq!(restart_with::<NewField>(&cluster).await, LINES);
    assert_eq!(restart_with::<Alias>(&cluster).await, LINES);
    assert_eq!(
        restart_with::<DroppedOnPurpose>(&cluster).await,
        ["?: one", "?: two"]
    );
    assert_eq!(restart_with::<First>(&cluster).await, LINES);
}

#[tokio::test]
async fn a_response_whose_bytes_differ_in_every_run_does_not_fail_the_start() {
    #[derive(Default, Serialize, Deserialize)]
    struct Squares;

    impl SimpleStateMachine for Squares {
        type Command = u32;
        type Response = HashMap<u32, u32>;

        fn apply(&mut self, _: EntryContext, count: u32) -> HashMap<u32, u32> {
            (0..count).map(|number| (number, number * number)).collect()
        }
    }

    let cluster = new_cluster(1);
    for _ in 0..3 {
        let node = cluster.handle_with(1, Squares).await;
        assert_eq!(node.apply::<Squares>(&30).await.unwrap().len(), 30);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_new_variant_starts_although_it_was_refused_during_the_upgrade() {
    #[derive(Serialize, Deserialize)]
    enum Old {
        Write(String),
    }

    #[derive(Serialize, Deserialize)]
    enum New {
        Shout(String),
        Write(String),
    }

    impl Release for Old {
        fn line(&self) -> Result<String, ApplyError> {
            let Self::Write(text) = self;
            Ok(text.clone())
        }
    }

    impl Release for New {
        fn line(&self) -> Result<String, ApplyError> {
            match self {
                Self::Shout(text) => Ok(text.to_uppercase()),
                Self::Write(text) => Ok(text.clone()),
            }
        }
    }

    let cluster = new_cluster(3);
    let mut nodes = start_all::<Old>(&cluster).await;
    nodes[0]
        .apply::<Notebook<_>>(&Old::Write("one".into()))
        .await
        .unwrap();
    stop_all(nodes.split_off(2)).await;

    nodes.push(cluster.handle_with(3, Notebook::<New>::default()).await);
    let refused = nodes[2]
        .apply::<Notebook<_>>(&New::Shout("two".into()))
        .await;
    assert!(
        matches!(refused, Err(ProposeError::Refused { .. })),
        "{refused:?}"
    );
    stop_all(nodes).await;

    assert_eq!(restart_with::<New>(&cluster).await, ["one"]);
}

#[tokio::test]
async fn a_field_that_was_always_ignored_may_stay_ignored_and_hides_no_other_loss() {
    let cluster = new_cluster(1);
    let nodes = start_all::<First>(&cluster).await;
    let command = NewField {
        text: "one".into(),
        author: Some("ann".into()),
        stars: 5,
    };
    nodes[0]
        .propose(rmp_serde::to_vec_named(&command).unwrap())
        .await
        .unwrap();
    stop_all(nodes).await;

    assert_eq!(restart_with::<First>(&cluster).await, ["ann: one"]);
    assert_eq!(restart_with::<Reworded>(&cluster).await, ["ann: one"]);
    let error = refusal(&cluster, 1, Notebook::<DroppedOption>::default()).await;
    assert!(error.contains("drops the value"), "{error}");
}

#[tokio::test]
async fn a_field_that_was_ignored_earlier_is_protected_once_a_release_has_read_it() {
    let cluster = new_cluster(1);
    let nodes = start_all::<DroppedOption>(&cluster).await;
    let command = First::new("one", Some("ann"));
    nodes[0]
        .propose(rmp_serde::to_vec_named(&command).unwrap())
        .await
        .unwrap();
    nodes[0].take_snapshot().await.unwrap();
    stop_all(nodes).await;

    stop_all(write_history(&cluster).await).await;
    let error = refusal(&cluster, 1, Notebook::<RenamedOption>::default()).await;
    assert!(error.contains("drops the value"), "{error}");
}

#[tokio::test]
async fn the_only_node_that_has_refused_a_command_starts_with_the_correct_program() {
    let cluster = new_cluster(3);
    let mut nodes = write_history(&cluster).await;
    stop_all(nodes.split_off(2)).await;
    nodes[0]
        .apply::<Notebook<_>>(&First::new("boom", None))
        .await
        .unwrap();

    let faulty = cluster
        .handle_with(3, Notebook::<RefusesBoom>::default())
        .await;
    wait_until("the divergence", async || {
        let read = faulty.read_stale(|_: &Notebook<RefusesBoom>| ());
        read.await.is_err()
    })
    .await;
    faulty.shutdown().await.unwrap_err();

    let node = cluster.handle_with(3, Notebook::<First>::default()).await;
    let read = node.wait_for(|notebook: &Notebook<First>| Some(notebook.lines.len()));
    assert_eq!(in_time(read).await.unwrap().value, 3);
}

#[tokio::test]
async fn a_rollback_during_a_hold_may_ignore_the_new_field() {
    let cluster = new_cluster(1).configure(|config| config.automatic_upgrade(false));
    let nodes = start_all::<NewFieldInNewVersion>(&cluster).await;
    let command = NewFieldInNewVersion {
        text: "one".into(),
        author: None,
        stars: 5,
    };
    nodes[0].apply::<Notebook<_>>(&command).await.unwrap();
    stop_all(nodes).await;

    for _ in 0..2 {
        assert_eq!(restart_with::<First>(&cluster).await, ["?: one"]);
    }
}

#[tokio::test]
async fn a_program_that_is_corrected_after_a_panic_starts() {
    let cluster = new_cluster(1);
    stop_all(write_history(&cluster).await).await;
    let node = cluster.handle_with(1, Notebook::<Panics>::default()).await;
    let boom = Panics {
        text: "boom".into(),
        author: None,
    };
    node.apply::<Notebook<_>>(&boom).await.unwrap_err();
    node.shutdown().await.unwrap_err();

    assert_eq!(restart_with::<RefusesBoom>(&cluster).await, LINES);
}

#[tokio::test]
async fn a_code_accepts_one_change_and_no_later_one() {
    let mut cluster = new_cluster(1);
    stop_all(write_history(&cluster).await).await;
    let error = refusal(&cluster, 1, Notebook::<NeedsAuthor>::default()).await;
    let code = code_in(&error);

    cluster.reconfigure(1, |config| {
        config.accept_changed_history(format!("other, {code}"))
    });
    refusal(&cluster, 1, Notebook::<RenamedText>::default()).await;
    assert_eq!(restart_with::<NeedsAuthor>(&cluster).await, ["ann: one"]);
    let error = refusal(&cluster, 1, Notebook::<First>::default()).await;
    assert!(error.contains("which this node has refused"), "{error}");

    cluster.reconfigure(1, |config| config.accept_changed_history(""));
    assert_eq!(restart_with::<NeedsAuthor>(&cluster).await, ["ann: one"]);
}

#[tokio::test]
async fn a_stale_read_does_not_go_back_after_a_restart_without_a_leader() {
    let cluster = new_cluster(3);
    stop_all(write_history(&cluster).await).await;

    let node = cluster.handle_with(2, Notebook::<First>::default()).await;
    let read = node.read_stale(|notebook: &Notebook<First>| notebook.lines.clone());
    assert_eq!(in_time(read).await.unwrap().value, LINES);
}

/// The outcomes must be saved without a shutdown, but only after something was applied.
#[tokio::test]
async fn a_running_node_saves_its_outcomes_only_when_they_change() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = new_cluster(1).configure(|config| config.data_dir(folder.path()));
    let nodes = write_history(&cluster).await;

    let file = folder.path().join("outcomes");
    wait_until("the outcomes", async || file.exists()).await;
    wait_until("no further write", async || {
        let _ = std::fs::remove_file(&file);
        tokio::time::sleep(Duration::from_millis(1200)).await;
        !file.exists()
    })
    .await;

    let command = First::new("three", None);
    nodes[0].apply::<Notebook<_>>(&command).await.unwrap();
    wait_until("the new outcomes", async || file.exists()).await;
    stop_all(nodes).await;
    refusal(&cluster, 1, Notebook::<RenamedText>::default()).await;

    std::fs::write(&file, "damaged").unwrap();
    assert_eq!(restart_with::<First>(&cluster).await.len(), 3);
}

#[test]
fn the_check_finds_a_dropped_field_unless_it_is_dropped_on_purpose() {
    fn check_upgrade<Old: Release, New: Release + Debug>(
        command: fn(String) -> New,
    ) -> Option<Rule> {
        let random = move |rng: &mut Rng| command(rng.u8(..).to_string());
        let check = check(Notebook::<New>::default, random, |it| it.lines.clone());
        let result = check
            .upgrade_from(Notebook::<Old>::default)
            .seeds(5)
            .try_run();
        result.err().map(|failure| failure.rule)
    }

    let dropped = |text| DroppedOption { text };
    let broken = Some(Rule::UpgradeKeepsFields);
    assert_eq!(check_upgrade::<First, _>(dropped), broken);
    assert_eq!(check_upgrade::<OmitsAuthor, _>(dropped), broken);

    let on_purpose = |text| DroppedOnPurpose {
        text,
        _author: IgnoredAny,
    };
    assert_eq!(check_upgrade::<First, _>(on_purpose), None);
    assert_eq!(check_upgrade::<OmitsAuthor, _>(on_purpose), None);
}

#[test]
fn the_check_looks_for_an_omitted_field_in_its_own_struct() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Page<R> {
        lines: Vec<R>,
    }

    impl<R: Release> Release for Page<R> {
        fn line(&self) -> Result<String, ApplyError> {
            self.lines.iter().map(R::line).collect()
        }
    }

    fn broken_rule<New: Release + Debug>(line: fn() -> New) -> Option<Rule> {
        let page = move |_: &mut Rng| Page {
            lines: vec![line()],
        };
        let check = check(Notebook::<Page<New>>::default, page, |it| it.lines.clone());
        let result = check
            .upgrade_from(Notebook::<Page<OmitsAuthor>>::default)
            .seeds(5)
            .try_run();
        result.err().map(|failure| failure.rule)
    }

    let unchanged = || OmitsAuthor {
        text: "a".into(),
        author: None,
    };
    assert_eq!(broken_rule(unchanged), None);
    let dropped = || DroppedOption { text: "a".into() };
    assert_eq!(broken_rule(dropped), Some(Rule::UpgradeKeepsFields));
}

#[test]
fn the_check_finds_a_lost_fingerprint() {
    #[derive(Default)]
    struct WithoutFingerprint(Notebook<First>);

    impl StateMachine for WithoutFingerprint {
        type Command = First;
        type Response = ();

        fn apply(&mut self, at: EntryContext, command: First) -> Result<(), ApplyError> {
            StateMachine::apply(&mut self.0, at, command)
        }

        fn snapshot(&self) -> SnapshotWriter {
            StateMachine::snapshot(&self.0)
        }

        fn restore(&mut self, from: &mut dyn std::io::Read) -> std::io::Result<()> {
            StateMachine::restore(&mut self.0, from)
        }

        fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
            Ok(None)
        }
    }

    let check = check(
        WithoutFingerprint::default,
        |_| First::new("a", None),
        |it| it.0.lines.clone(),
    );
    let failure = check
        .upgrade_from(Notebook::<First>::default)
        .seeds(5)
        .try_run()
        .unwrap_err();
    assert_eq!(failure.rule, Rule::UpgradeKeepsFingerprint);
}
