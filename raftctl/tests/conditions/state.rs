//! The conditions of a member whose state may not be that of the cluster.

use std::marker::PhantomData;

use raft_actor::{Config, EntryContext, NodeId, SimpleStateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cluster::Scenario;
use super::views::expect_condition;
use crate::common::{patient, told};

#[derive(Serialize, Deserialize)]
struct Note {
    author: Option<String>,
}

/// [`Note`] in a release that has renamed the field, and so ignores its values in the log.
#[derive(Serialize, Deserialize)]
struct RenamedNote {
    writer: Option<String>,
}

impl From<Note> for Option<String> {
    fn from(note: Note) -> Self {
        note.author
    }
}

impl From<RenamedNote> for Option<String> {
    fn from(note: RenamedNote) -> Self {
        note.writer
    }
}

/// Keeps the authors of the commands, which have the type `C`.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Authors<C> {
    names: Vec<String>,
    #[serde(skip)]
    command: PhantomData<C>,
}

impl<C> Default for Authors<C> {
    fn default() -> Self {
        Self {
            names: Vec::new(),
            command: PhantomData,
        }
    }
}

impl<C> SimpleStateMachine for Authors<C>
where
    C: Into<Option<String>> + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = C;
    type Response = ();

    fn apply(&mut self, _: EntryContext, command: C) {
        self.names.extend(command.into());
    }
}

#[test]
fn a_node_that_ignores_a_value_in_the_log_is_in_doubt() {
    let mut cluster = Scenario::start_machines(|config, _| config, |_| Authors::<Note>::default());
    cluster.wait_until_applied(3);

    // A node that has applied the command would refuse to start with the other program.
    cluster.stop(3);
    cluster.apply(Note {
        author: Some("ann".to_owned()),
    });
    cluster.restart_with(3, |config| config, |_| Authors::<RenamedNote>::default());

    // The comparison puts the node into the minority, which must not replace the doubt.
    super::wait_for_status(cluster.url(2), "The replicas differ");
    let (code, status) = cluster.expect("in_doubt", "state in doubt");
    assert!(code >= 3, "{status}");
    assert!(
        status.contains("Node 3 could not read a part of the log"),
        "{status}"
    );
}

#[test]
fn a_restored_node_is_outnumbered_while_its_old_cluster_runs() {
    let mut cluster = Scenario::start();
    cluster.stop(3);

    let old = cluster.data_dir(3);
    let restored = old.with_file_name("restored");
    let (code, _, error) = told(&["restore", old.to_str().unwrap(), restored.to_str().unwrap()]);
    assert_eq!(code, 0, "{error}");

    let addresses = [1, 2, 3].map(|id| cluster.address(id));
    let config = Config::at(cluster.address(3))
        .cluster(addresses)
        .data_dir(restored);
    cluster.restart(3, |_| patient(config));

    let status = cluster.runtime.block_on(cluster.raft(3).status());
    let NodeId(id) = status.unwrap().id;
    let (code, status) = expect_condition(cluster.url(3), id, "outnumbered", "refuses requests");
    assert!(code >= 3, "{status}");
    assert!(status.contains("belong to another cluster"), "{status}");
}
