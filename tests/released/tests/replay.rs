//! Checks that old logs replay with the results that the commits which wrote them have computed. `record-replay` has
//! recorded a log for each library version, and logs that cross the switches.
//!
//! Each archive is opened in two ways. Its own node starts from its snapshot or its database, and a node that joins
//! applies the whole log. Both must have the recorded outcomes and state. The first node's digest continues the one that
//! the old commit has stored, so a comparison of the nodes also covers the responses that no session retains.

mod application;
mod outcome;
mod state;

use std::path::Path;
use std::{fs, io};

use raft_actor::comparison::Verdict;
use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, FingerprintWriter, LogIndex, Raft,
    SnapshotWriter, StateMachine, fingerprint_of, read_snapshot, write_snapshot,
};
use raft_sqlite::{Db, Options};
use test_support::asynchronous::wait_until;

use self::application::History;
use self::outcome::outcome;
use self::state::{Command, Entry, Response, State};
use crate::WAIT;
use crate::archives::{archives, unpack};

#[tokio::test]
async fn a_state_in_memory_replays_equally_in_each_library_version() {
    for archive in archives("replay-memory") {
        check_replay(unpack(&archive).path(), State::default, history).await;
    }
}

#[tokio::test]
async fn a_state_in_memory_replays_equally_across_switches() {
    for archive in archives("upgraded-memory") {
        check_replay(unpack(&archive).path(), State::default, history).await;
    }
}

#[tokio::test]
async fn a_database_replays_equally_in_each_library_version() {
    for archive in archives("replay-database") {
        check_replay(unpack(&archive).path(), database, dump).await;
    }
}

#[tokio::test]
async fn a_database_replays_equally_across_switches() {
    for archive in archives("upgraded-database") {
        check_replay(unpack(&archive).path(), database, dump).await;
    }
}

#[tokio::test]
async fn a_lost_database_is_restored_from_its_snapshot() {
    for archive in archives("replay-database") {
        let folder = unpack(&archive);
        fs::remove_dir_all(folder.path().join("node1/state")).unwrap();
        check_replay(folder.path(), database, dump).await;
    }
}

async fn check_replay<M: BytesStateMachine>(
    folder: &Path,
    new_machine: fn() -> M,
    read_state: impl AsyncFn(&Raft) -> Vec<String>,
) {
    let config = |address: &str, node: &str| {
        // A switch would fire the timers that are still waiting for their library version.
        Config::at(address)
            .data_dir(folder.join(node))
            .automatic_upgrade(false)
            .propose_timeout(WAIT)
    };

    let address = test_support::free_address();
    let reopened = Raft::start_with(config(&address, "node1").lead(), new_machine());
    let reopened = reopened.await.unwrap();
    check_outcomes(folder, &reopened, "the reopened node").await;
    check_state(folder, &read_state(&reopened).await, "the reopened node");
    assert_ne!(reopened.status().await.unwrap().snapshot, LogIndex::ZERO);

    let joined = config(&test_support::free_address(), "node2").learner(true);
    let joined = Raft::start_with(joined.join([address]), new_machine());
    let joined = joined.await.unwrap();
    check_outcomes(folder, &joined, "the new node").await;
    check_state(folder, &read_state(&joined).await, "the new node");
    let snapshot = joined.status().await.unwrap().snapshot;
    assert_eq!(snapshot, LogIndex::ZERO, "the new node has skipped the log");

    let comparison = reopened.compare().await.unwrap();
    let members = &comparison.members;
    let compared = members.iter().filter(|member| member.missing.is_none());
    assert_eq!(compared.count(), 2, "{comparison:#?}");
    assert_eq!(comparison.verdict, Verdict::Equal, "{comparison:#?}");

    if folder.join("node1/state").exists() {
        check_conversion(&reopened, &joined).await;
    }

    joined.shutdown().await.unwrap();
    reopened.shutdown().await.unwrap();
}

/// Switches to the current library version, after which both databases must get checksums, and must still be equal.
async fn check_conversion(reopened: &Raft, joined: &Raft) {
    reopened.allow_upgrade().await.unwrap();
    for raft in [reopened, joined] {
        let db = Db::<History>::new(raft.clone());
        wait_until("the checksums", async || {
            let file = db.file().await.unwrap();
            file.with_file_name("db-checksums").exists()
        })
        .await;
    }
    assert_eq!(reopened.compare().await.unwrap().verdict, Verdict::Equal);
}

async fn check_outcomes(folder: &Path, raft: &Raft, node: &str) {
    let recorded = fs::read_to_string(folder.join("outcomes")).unwrap();
    assert!(!recorded.is_empty());

    for line in recorded.lines() {
        let fields: Vec<_> = line.splitn(4, '\t').collect();
        let [session, sequence, label, expected] = fields[..] else {
            panic!("malformed outcome: {line}");
        };
        let id = ProposalId {
            session: SessionId(session.parse().unwrap()),
            sequence: sequence.parse().unwrap(),
        };
        assert_eq!(outcome(raft, id).await, expected, "{label}, on {node}");
    }
}

fn check_state(folder: &Path, state: &[String], node: &str) {
    let recorded = fs::read_to_string(folder.join("state")).unwrap();
    for (line, expected) in state.iter().zip(recorded.lines()) {
        assert_eq!(line, expected, "the state of {node}");
    }
    assert_eq!(state.len(), recorded.lines().count(), "the state of {node}");
}

fn database() -> impl BytesStateMachine {
    Db::<History>::with(Options::new())
}

async fn dump(raft: &Raft) -> Vec<String> {
    application::dump(&Db::new(raft.clone())).await.unwrap()
}

async fn history(raft: &Raft) -> Vec<String> {
    let history = raft.read(|state: &State| state.history.clone());
    history.await.unwrap().value
}

impl StateMachine for State {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, at: EntryContext, command: Command) -> Result<Response, ApplyError> {
        State::apply(self, entry(at), command).map_err(ApplyError::new)
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(self)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *self = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(self)))
    }

    fn next_deadline(&self) -> Option<u64> {
        State::next_deadline(self)
    }

    fn on_deadline(&mut self, at: EntryContext) {
        State::on_deadline(self, entry(at));
    }
}

fn entry(at: EntryContext) -> Entry {
    Entry {
        index: at.index.0,
        term: at.term.0,
        log_time_ms: at.log_time_ms,
        unix_time_ms: at.unix_time_ms(),
    }
}
