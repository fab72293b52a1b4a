//! The recording with a state in memory.

use std::io;
use std::time::Duration;

use anyhow::Result;
use raft_actor::{ApplyError, Config, Propose, StateMachine};
#[cfg(not(feature = "version-1"))]
use raft_actor::{
    At as EntryContext, Capture as SnapshotWriter, capture as write_snapshot,
    restored as read_snapshot,
};
#[cfg(feature = "version-1")]
use raft_actor::{EntryContext, SnapshotWriter, read_snapshot, write_snapshot};

use crate::proposer::{DAY, ProposalId, Proposer, lead, open_session};
use crate::state::{Chain, Command, Entry, Extension, Response, State, Value};

/// Returns the final state.
pub(crate) async fn record(config: Config, takes_snapshot: bool) -> Result<Vec<String>> {
    let raft = lead(config, State::default()).await?;

    // After a restart, early commits give their first entry a timestamp that is lower than the log time.
    let command = Propose::of(&note("no session"))?;
    raft.propose(command.without_session()).await?;

    let mut proposer = Proposer::new(raft.clone()).await?;
    use_sessions(&mut proposer).await?;
    use_encodings(&mut proposer).await?;

    // The timer fires twice at one entry. It then pauses, because the third deadline is not a later one.
    let timers = Command::SetTimers(vec![150, 151, 151]);
    proposer.propose("timers", &timers).await?;
    proposer.pass_time(400, &note("tick")).await?;

    // The snapshot has the stored values, the outcomes so far, and a timer that pauses.
    if takes_snapshot {
        raft.take_snapshot().await?;
    }
    proposer.propose("take", &Command::Take).await?;
    proposer.pass_time(1200, &note("tick")).await?;

    use_encodings(&mut proposer).await?;
    proposer.propose("take", &Command::Take).await?;

    let history = raft.read(|state: &State| state.history.clone()).await?;
    proposer.finish().await?;
    Ok(history.value)
}

fn note(text: &str) -> Command {
    Command::Note(text.to_owned())
}

/// Proposes commands that must be applied once, or not at all.
async fn use_sessions(proposer: &mut Proposer) -> Result<()> {
    let raft = proposer.raft.clone();

    let id = proposer.next_id("duplicate");
    for text in ["original", "duplicate"] {
        proposer.send(id, Propose::of(&note(text))?).await?;
    }

    let id = proposer.next_id("cancelled");
    raft.cancel(id).await?;
    proposer.send(id, Propose::of(&note("cancelled"))?).await?;

    let session = open_session(&raft, DAY).await?;
    raft.close_session(session).await?;
    let id = proposer.next_id_in(session, "closed session");
    proposer.send(id, Propose::of(&note("closed"))?).await?;

    // Each use extends the session, until the last pause is longer than its timeout. Only the state shows these outcomes,
    // because the session can also expire during a test.
    let session = open_session(&raft, Duration::from_secs(1)).await?;
    for (sequence, pause_ms) in (1..).zip([700, 700, 1200]) {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let id = ProposalId { session, sequence };
        let command = note(&format!("short session, after {pause_ms} ms"));
        proposer.send(id, Propose::of(&command)?).await?;
    }
    Ok(())
}

/// Proposes commands that the library versions encode, decode or refuse in different ways.
async fn use_encodings(proposer: &mut Proposer) -> Result<()> {
    for value in [
        Value::Nested(None),
        Value::Nested(Some(None)),
        Value::Nested(Some(Some(7))),
        Value::Patch(Some(None)),
        Value::Extension(Some(Extension((0x6e, vec![1].into())))),
    ] {
        let label = format!("{value:?}");
        proposer.propose(&label, &Command::Store(value)).await?;
    }
    let command = Command::GetSomeNone;
    proposer.propose("Some(None) as response", &command).await?;

    // Every version accepts this encoding, so the snapshot of version 1 has such a field too.
    let patch = plain(&Command::Store(Value::Patch(Some(None))))?;
    proposer.propose_bytes("patch with nil", patch).await?;

    let extension = b"\x81\xa5Store\x81\xa6Nested\xd4\x6e\x01".to_vec();
    proposer
        .propose_bytes("Some(None) as extension", extension)
        .await?;

    // These lengths are on both sides of the limit of version 2.
    for length in [997, 998, 999, 1000, 1500] {
        let command = plain(&Command::Store(Value::Chain(Chain::new(length))))?;
        let label = format!("chain of {length} as command");
        proposer.propose_bytes(&label, command).await?;

        let label = format!("chain of {length} as response");
        proposer.propose(&label, &Command::GetChain(length)).await?;
    }
    if cfg!(feature = "version-2") {
        // Inside the state, those chains are too deep for a snapshot.
        proposer.propose("take", &Command::Take).await?;
        for value in [Value::Nested(Some(None)), Value::Patch(Some(None))] {
            proposer.propose("store", &Command::Store(value)).await?;
        }
    }

    for reason in ["no".to_owned(), format!("x{}", "ä".repeat(600))] {
        let command = Command::Refuse(reason);
        proposer.propose("refusal", &command).await?;
    }

    for (label, command) in [
        ("empty", &b""[..]),
        ("no MessagePack", b"\xc1"),
        ("unknown variant", b"\xa7Unknown"),
        ("wrong type", b"\x81\xa4Note\x07"),
        ("truncated", b"\x81\xa4Note\xa5ab"),
        ("trailing byte", b"\x81\xa4Note\xa1a\x00"),
    ] {
        proposer.propose_bytes(label, command.to_vec()).await?;
    }
    Ok(())
}

/// Encodes a command without the rules of any library version.
fn plain(command: &Command) -> Result<Vec<u8>> {
    Ok(rmp_serde::to_vec_named(command)?)
}

impl StateMachine for State {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, at: EntryContext, command: Command) -> Result<Response, ApplyError> {
        State::apply(self, entry(at), command).map_err(ApplyError::new)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.clone();
        #[cfg(feature = "version-4")]
        let state = &state;
        write_snapshot(state)
    }

    #[cfg(feature = "version-4")]
    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, raft_actor::Fatal> {
        Ok(None)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *self = read_snapshot(from)?;
        Ok(())
    }

    #[cfg(feature = "version-2")]
    fn next_deadline(&self) -> Option<u64> {
        State::next_deadline(self)
    }

    #[cfg(feature = "version-2")]
    fn on_deadline(&mut self, at: EntryContext) {
        State::on_deadline(self, entry(at));
    }
}

fn entry(at: EntryContext) -> Entry {
    Entry {
        index: at.index.0,
        term: at.term.0,
        log_time_ms: at.log_time_ms,
        #[cfg(feature = "version-3")]
        unix_time_ms: at.unix_time_ms(),
        #[cfg(not(feature = "version-3"))]
        unix_time_ms: None,
    }
}
