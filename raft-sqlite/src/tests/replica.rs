//! Applies the same commands to replicas that batch, restart and restore differently, and compares them.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_actor::comparison::{Fingerprint, PartHash};
use raft_actor::{DiskStateMachine, EntryContext, Fatal, IsCancelled, LogIndex, Record, Term};
use tempfile::TempDir;

use super::{Script, rows};
use crate::clock::Stamp;
use crate::command::{self, Prefix, Sql};
use crate::machine::Batch;
use crate::statement::bypass_cache_after_schema_change;
use crate::{Migration, Options, Sqlite, Statement, schema};

pub(super) type Machine = Sqlite<Script>;
/// The response, or the replicated text of the refusal.
pub(super) type Answer = Result<String, String>;

/// 2026-07-01 12:00:00 UTC.
const START_MS: u64 = 1_782_907_200_000;

#[derive(Clone, Debug)]
pub(super) enum Command {
    Statements(Vec<Statement>),
    /// The lines of a [`Script`], with or without a stamp.
    Script(Vec<String>, bool),
    Migrations(Vec<String>),
}

impl Command {
    pub(super) fn sql(sql: &str) -> Self {
        Self::Statements(vec![Statement::new(sql, [])])
    }

    /// Returns the command that `Db::transaction` proposes.
    pub(super) fn transaction(texts: &[String]) -> Self {
        let mut statements: Vec<_> = texts.iter().map(|sql| Statement::new(sql, [])).collect();
        bypass_cache_after_schema_change(&mut statements).unwrap();
        Self::Statements(statements)
    }

    /// Applies the command as the node would. Returns an error if the node would stop.
    pub(super) fn apply(&self, batch: &mut Batch<'_, Script>, index: u64) -> Result<Answer, Fatal> {
        let at = EntryContext::new(LogIndex(index), Term(1), index * 10);
        let stamp = Stamp {
            unix_time_ms: START_MS + index * 300,
            secret: Some([index as u8; 32]),
        };
        let mut prefix = |sql: Option<Sql>| {
            let has_command = sql.is_none();
            let applied = Machine::apply_prefix(
                batch,
                at,
                &command::encode(&Prefix { stamp, sql })?,
                has_command,
            );
            applied.map(|answer| answer.map(|bytes| bytes.escape_ascii().to_string()))
        };

        let answer = match self {
            Self::Statements(all) => prefix(Some(Sql::Statements(all.clone())))?,
            Self::Migrations(all) => {
                let all = all
                    .iter()
                    .map(|sql| Migration::new("script", sql).proposed(false));
                prefix(Some(Sql::Migrations(all.collect())))?
            }
            Self::Script(lines, is_stamped) => {
                if *is_stamped {
                    prefix(None)?.unwrap();
                }
                Machine::apply(batch, at, lines.clone())?.map(|response| format!("{response:?}"))
            }
        };

        Machine::next_deadline(batch)?;
        Ok(answer.map_err(|refusal| refusal.reason().to_owned()))
    }
}

/// What a replica does after a command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum After {
    Continue,
    Commit,
    Restart,
    Restore,
    Shrink,
    Convert,
}

pub(super) struct Replica {
    pub(super) machine: Machine,
    pub(super) folder: TempDir,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self::open(tempfile::tempdir().unwrap())
    }

    pub(super) fn open(folder: TempDir) -> Self {
        Self {
            machine: Machine::open(folder.path()).unwrap(),
            folder,
        }
    }

    pub(super) fn restart(self) -> Self {
        drop(self.machine);
        Self::open(self.folder)
    }

    pub(super) fn shrink(self) -> Self {
        let Self { machine, folder } = self;
        drop(machine);

        let options = Options::new().shrink_at_start(true);
        let machine = Machine::open_with(folder.path(), &options).unwrap();
        let replica = Self { machine, folder };
        assert_eq!(replica.query("PRAGMA freelist_count").unwrap(), "0");
        replica
    }

    pub(super) fn try_convert(&self) -> Result<Self, Fatal> {
        let folder = tempfile::tempdir().unwrap();
        let never: IsCancelled = Arc::new(|| false);
        self.machine.convert(folder.path(), &never)?;
        Ok(Self::open(folder))
    }

    /// Returns a copy with checksums.
    pub(super) fn convert(self) -> Self {
        let replica = self.try_convert().unwrap();
        assert!(!replica.machine.lacks_checksums());
        replica
    }

    pub(super) fn restore(self) -> Self {
        let mut bytes = Vec::new();
        self.machine.snapshot().unwrap()(&mut bytes).unwrap();
        Self::from_snapshot(&bytes)
    }

    pub(super) fn from_snapshot(mut bytes: &[u8]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Machine::restore(folder.path(), 0, &mut bytes).unwrap();
        Self::open(folder)
    }

    /// Applies commands in one batch. The first one has the index `first`.
    pub(super) fn apply(&mut self, first: u64, commands: &[Command]) -> Vec<Answer> {
        let mut batch = self.machine.begin(false).unwrap();
        let apply = |(index, command): (u64, &Command)| {
            (command.apply(&mut batch, index))
                .unwrap_or_else(|error| panic!("{command:?} stops the node: {error}"))
        };
        let answers = (first..).zip(commands).map(apply).collect();
        let mut record = Record::default();
        record.key = first + commands.len() as u64 - 1;
        record.value = first.to_be_bytes().into();
        Machine::commit(batch, &record).unwrap();
        answers
    }

    /// Applies all commands to a new replica.
    pub(super) fn run(
        commands: &[Command],
        mut after: impl FnMut() -> After,
    ) -> (Self, Vec<Answer>) {
        let mut replica = Self::new();
        let mut answers = Vec::new();
        for end in 1..=commands.len() {
            let after = after();
            if after != After::Continue || end == commands.len() {
                let start = answers.len();
                answers.extend(replica.apply(start as u64 + 1, &commands[start..end]));
            }
            replica = match after {
                After::Restart => replica.restart(),
                After::Restore => replica.restore(),
                After::Shrink => replica.shrink(),
                After::Convert => replica.convert(),
                After::Continue | After::Commit => replica,
            };
        }
        (replica, answers)
    }

    pub(super) fn query(&self, sql: &str) -> Result<String, crate::Error> {
        self.machine.reader().read(|db| rows(db, sql))
    }

    pub(super) fn fingerprint(&self) -> BTreeMap<String, PartHash> {
        Fingerprint::compute(self.machine.fingerprint().unwrap().unwrap(), None, None).unwrap()
    }

    /// Returns everything that is replicated: the schema, and the rows with their rowids.
    pub(super) fn dump(&self) -> Vec<String> {
        let tables = self
            .machine
            .reader()
            .read(|db| Ok(schema::tables(db)?))
            .unwrap();
        let mut dump = vec![
            self.query("SELECT rowid, type, name, sql FROM sqlite_schema")
                .unwrap(),
            self.query("SELECT * FROM pragma_user_version, pragma_application_id")
                .unwrap(),
        ];
        for name in tables.iter().filter(|name| *name != "raft_records") {
            let name = schema::quote(name);
            let rows = self.query(&format!("SELECT _rowid_, * FROM {name} ORDER BY 1"));
            // A generated column can fail.
            let rows = rows.or_else(|_| self.query(&format!("SELECT * FROM {name}")));
            dump.push(format!(
                "{name}: {}",
                rows.unwrap_or_else(|error| error.to_string())
            ));
        }
        dump
    }
}

/// Fails unless the replicas have given the same answers, and have the same state.
pub(super) fn assert_equal(
    commands: &[Command],
    first: &(Replica, Vec<Answer>),
    other: &(Replica, Vec<Answer>),
) {
    for (index, (expected, found)) in first.1.iter().zip(&other.1).enumerate() {
        assert_eq!(
            expected, found,
            "the answers to command {index} differ: {:?}",
            commands[index]
        );
    }
    for (expected, found) in first.0.dump().iter().zip(&other.0.dump()) {
        assert!(
            expected == found,
            "the replicas differ:\n{expected:.2000}\n{found:.2000}"
        );
    }
    assert_eq!(first.0.fingerprint(), other.0.fingerprint());
}
