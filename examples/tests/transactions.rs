//! Compares the transactions of `rocks.rs` with a map, before and after they switch to RocksDB's own transaction.

#![cfg(feature = "rocksdb")]

use examples::rocks::{Application, Rocks, Transaction};
use raft_actor::{ApplyError, DiskStateMachine, EntryContext, Fatal, LogIndex, Record, Term};
use rocksdb::IteratorMode;

/// Each letter of a command is a step: append to a key, delete the key, scan all keys, or refuse the command.
struct Steps;

impl Application for Steps {
    type Command = String;
    /// The value that each scan has seen.
    type Response = Vec<Option<Vec<u8>>>;

    fn apply(
        tx: &Transaction<'_>,
        _: EntryContext,
        steps: String,
    ) -> Result<Result<Self::Response, ApplyError>, Fatal> {
        let mut seen = Vec::new();
        for step in steps.chars() {
            match step {
                'a' => tx.put("k", [tx.get("k")?.unwrap_or_default(), vec![1]].concat())?,
                'd' => tx.delete("k")?,
                's' => {
                    let row = tx.iterator(IteratorMode::Start).next().transpose()?;
                    seen.push(row.map(|(_, value)| value.into_vec()));
                }
                _ => return Ok(Err(ApplyError::new("refused"))),
            }
        }
        Ok(Ok(seen))
    }
}

fn expect(stored: &mut Option<Vec<u8>>, steps: &str) -> Option<Vec<Option<Vec<u8>>>> {
    let mut value = stored.clone();
    let mut seen = Vec::new();
    for step in steps.chars() {
        match step {
            'a' => value.get_or_insert_default().push(1),
            'd' => value = None,
            's' => seen.push(value.clone()),
            _ => return None,
        }
    }
    *stored = value;
    Some(seen)
}

#[test]
fn commands_see_earlier_writes_and_refusals_change_nothing() {
    const COMMANDS: [&str; 8] = ["a", "d", "s", "ar", "dr", "asar", "dsa", "asd"];
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Rocks::<Steps>::open(folder.path()).unwrap();
    let mut stored = None;
    for number in 0..1 << 12 {
        let at = EntryContext {
            index: LogIndex(number as u64),
            term: Term(1),
            log_time_ms: 0,
        };
        let commands = [0, 3, 6, 9].map(|shift| COMMANDS[(number >> shift) % 8]);
        let mut batch = machine.begin(false).unwrap();
        for steps in commands {
            let outcome = Rocks::<Steps>::apply(&mut batch, at, steps.into()).unwrap();
            assert_eq!(outcome.ok(), expect(&mut stored, steps), "{commands:?}");
        }
        Rocks::<Steps>::commit(batch, &Record::default()).unwrap();
        assert_eq!(machine.database().get("k").unwrap(), stored, "{commands:?}");
    }
}
