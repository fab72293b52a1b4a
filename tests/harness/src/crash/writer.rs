//! The process that the tests crash. It writes to a store like a real node, and reports each step.
//!
//! It prints these lines to standard output: `opened START_COUNT CONTENTS` once its folder is open, `about STEP` before
//! a call to the store, `ack` when the call returns, and `closed` after a clean shutdown. Lines that were printed
//! before a kill can still be read.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use raft_core::{Entry, HardState, LogId, LogIndex, NodeId, SnapshotWrite, Term};
use raft_storage::{Batch, LogStore, MetadataUpdate, OpenedStore, StorageError};
use rustix::process::{Signal, getpid, kill_process};

use crate::crash::model::{self, Id, Step, StoreContents, generate_entry, generate_snapshot};
use crate::crash::store::Store;
use crate::random::Random;

/// The exit code of the writer if the store refused to open the folder.
pub const EXIT_OPEN_REFUSED: i32 = 4;
/// The exit code of the writer if an operation on the store failed.
pub const EXIT_FAILED: i32 = 3;

/// The command-line options of the writer, the child process that writes to a store until it is crashed.
#[derive(Clone, Debug, clap::Args)]
pub struct WriterOptions {
    /// The data folder.
    pub dir: PathBuf,
    /// The store and its settings.
    #[command(flatten)]
    pub store: Store,
    /// The id of the node that owns the folder.
    #[arg(long, default_value_t = 1)]
    pub node: u64,
    /// The seed that, together with the folder's contents, determines what is written.
    #[arg(long)]
    pub seed: u64,
    /// Closes the store after this many steps [default: writes until killed].
    #[arg(long)]
    pub steps: Option<u64>,
    /// The maximum number of entries in a batch.
    #[arg(long, default_value_t = 150)]
    pub batch: u64,
    /// Gives every batch the maximum size.
    #[arg(long)]
    pub full: bool,
    /// Kills the process with SIGKILL at the end, instead of closing the store.
    #[arg(long)]
    pub killed: bool,
    /// Copies the mark file to this path before the last step. That step is then a single log record, which truncates
    /// the log only if `overwrite` is set.
    #[arg(long)]
    pub mark_aside: Option<PathBuf>,
    /// Makes the last step a batch of about this many bytes, with a vote, a truncation and entries of two terms.
    #[arg(long)]
    pub overwrite: Option<u64>,
    /// The number of steps between snapshots that replace the log; 0 disables them [default: random].
    #[arg(long)]
    pub snapshot_every: Option<u64>,
    /// Never persists information about the cluster.
    #[arg(long)]
    pub no_records: bool,
}

/// Runs the writer, and returns its exit code.
pub fn run_writer(options: &WriterOptions) -> Result<i32> {
    let opened = match options.store.open(&options.dir, Some(NodeId(options.node))) {
        Ok(opened) => opened,
        Err(error) => {
            eprintln!("writer: {error}");
            return Ok(EXIT_OPEN_REFUSED);
        }
    };
    let mut writer = StoreWriter::new(options, opened)?;
    match writer.run_steps()? {
        Ok(()) => Ok(0),
        Err(error) => {
            eprintln!("writer: {error}");
            Ok(EXIT_FAILED)
        }
    }
}

struct StoreWriter<'w> {
    options: &'w WriterOptions,
    store: Box<dyn LogStore>,
    contents: StoreContents,
    random: Random,
    last_settle_call_at: Instant,
    step_count: u64,
}

impl<'w> StoreWriter<'w> {
    fn new(options: &'w WriterOptions, opened: OpenedStore) -> Result<Self> {
        let contents = StoreContents::from_opened_store(&opened);
        let starts = opened.identity.starts;
        print_line(&format!(
            "opened {starts} {}",
            serde_json::to_string(&contents)?
        ))?;
        Ok(Self {
            options,
            store: opened.store,
            contents,
            random: Random::new(options.seed ^ starts << 32),
            last_settle_call_at: Instant::now(),
            step_count: 0,
        })
    }

    fn run_steps(&mut self) -> Result<Result<(), StorageError>> {
        let mut left = self.options.steps;
        while left != Some(0) {
            left = left.map(|left| left - 1);
            self.step_count += 1;
            let step = self.choose_next_step(left == Some(0));
            if left == Some(0)
                && let Some(aside) = &self.options.mark_aside
            {
                let mark = self.options.dir.join("mark");
                fs::copy(&mark, aside).with_context(|| format!("copy {}", mark.display()))?;
            }

            print_line(&format!("about {}", serde_json::to_string(&step)?))?;
            let state = self.contents.after_applying(&step);
            if let Err(error) = self.execute(&step) {
                return Ok(Err(error));
            }
            print_line("ack")?;
            self.contents = state;

            // The storage actor of a real node also makes this periodic call to the store between its writes.
            if self.last_settle_call_at.elapsed() > Duration::from_millis(500) {
                self.last_settle_call_at = Instant::now();
                if let Err(error) = self.store.settle() {
                    return Ok(Err(error));
                }
            }
        }

        if self.options.killed {
            kill_process(getpid(), Signal::KILL)?;
        }
        if let Err(error) = self.store.close() {
            return Ok(Err(error));
        }
        print_line("closed")?;
        Ok(Ok(()))
    }

    fn choose_next_step(&mut self, is_last: bool) -> Step {
        let StoreContents { term, vote, .. } = self.contents;
        let last = self.contents.last_index();
        let write = |hard_state, cut, append| Step::Write {
            hard_state,
            cut,
            append,
        };

        // Entries that a snapshot covers are committed, so they are never truncated.
        let covered = self.contents.snapshot.map_or(0, |(_, index)| index);
        if let Some(bytes) = self.options.overwrite
            && is_last
            && last > covered
        {
            // An entry's size is derived from its term, so search for the term that brings the batch closest to
            // `bytes`.
            let count = bytes / 300;
            let size = |term| {
                let entries =
                    (0..2 * count).map(|nth| generate_entry(term + nth / count, last + nth));
                entries.map(|entry| entry.data.len() as u64).sum::<u64>()
            };
            let term = (term + 1..term + 100)
                .min_by_key(|term| size(*term).abs_diff(bytes))
                .unwrap_or_default();
            let cut = write(Some((term, None)), Some(last), count);
            return Step::Writes(vec![cut, write(Some((term + 1, Some(2))), None, count)]);
        }

        let every = self.options.snapshot_every;
        if every.is_some_and(|every| self.step_count.is_multiple_of(every)) && last > covered {
            let last = (self.contents.term_at(last).unwrap_or(term), last);
            return Step::Compact { last, start: last };
        }

        let kept_aside = is_last && self.options.mark_aside.is_some();
        // If the durability mark file is copied before the last step, that step must write a single log record. A
        // snapshot writes several, so none may be taken then.
        let may_snapshot = !kept_aside && every.is_none();
        let other = self.choose_metadata_or_snapshot();
        if let Some(step) = other.filter(|step| may_snapshot || matches!(step, Step::Record { .. }))
        {
            return step;
        }

        let dice = self.random.below(100);
        let append = if self.options.full {
            self.options.batch
        } else if self.random.below(8) == 0 {
            1 + self.random.below(self.options.batch)
        } else {
            1 + self.random.below(self.options.batch.min(12))
        };
        match dice {
            // Start a new term, and vote either now or in a later step.
            _ if term == 0 => write(Some((1, Some(1))), None, append),
            2..8 => write(Some((term + 1, Some(1 + self.random.below(5)))), None, 0),
            8..10 => write(Some((term + 1, None)), None, 0),
            10..14 if vote.is_none() => write(
                Some((term, Some(1 + self.random.below(5)))),
                None,
                append * self.random.below(2),
            ),
            // Simulate a leader of a newer term that overwrites the end of the log.
            14..20 if last > covered && !kept_aside => {
                let depth = if self.random.below(10) == 0 { 400 } else { 30 };
                let from = last - self.random.below((last - covered).min(depth));
                write(Some((term + 1, None)), Some(from), append)
            }
            20..24 => write(
                Some((term + 1, Some(1 + self.random.below(5)))),
                None,
                append,
            ),
            _ => write(None, None, append),
        }
    }

    /// Occasionally chooses a metadata update or a snapshot.
    fn choose_metadata_or_snapshot(&mut self) -> Option<Step> {
        let state = &self.contents;
        let start = state.start.1;
        let last = state.last_index();
        let covered = state.snapshot.map_or(0, |(_, index)| index).max(start);

        let dice = self.random.below(200);
        let is_first = state.members.is_none();
        match dice {
            _ if self.options.no_records && (is_first || dice < 6) => None,
            _ if is_first || dice < 3 => Some(Step::Record {
                members: Some(self.random.below(1000)),
                cluster: state.cluster.is_none().then_some(77),
                cursor: None,
            }),
            3..6 => Some(Step::Record {
                members: None,
                cluster: None,
                cursor: Some((
                    format!("reader {}", self.random.below(4)),
                    (self.random.below(4) > 0).then_some(last),
                )),
            }),
            6..8 if last > covered => {
                let index = last - self.random.below((last - covered).min(200));
                let from = match self.random.below(3) {
                    0 => start,
                    1 => index,
                    _ => start + self.random.below(index - start + 1),
                };
                let id = |index| Some((state.term_at(index)?, index));
                Some(Step::Compact {
                    last: id(index)?,
                    start: id(from).unwrap_or(state.start),
                })
            }
            8 if state.term > 0 && self.random.below(3) == 0 => Some(Step::Install {
                last: (state.term, last + 1 + self.random.below(1000)),
            }),
            _ => None,
        }
    }

    fn execute(&mut self, step: &Step) -> Result<(), StorageError> {
        match step {
            Step::Record {
                members,
                cluster,
                cursor,
            } => self.store.record(&MetadataUpdate {
                node: None,
                known: members.map(model::generate_members),
                cluster: cluster.map(|id| raft_core::ClusterId(id.into())),
                cursors: cursor
                    .iter()
                    .map(|(name, at)| (name.clone(), at.map(LogIndex)))
                    .collect(),
            }),
            Step::Compact { last, start } => self.write_snapshot(*last, *start, false),
            Step::Install { last } => self.write_snapshot(*last, *last, true),
            Step::Write { .. } => self.write_batch(std::slice::from_ref(step)),
            Step::Writes(steps) => self.write_batch(steps),
        }
    }

    fn write_batch(&mut self, steps: &[Step]) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        let mut state = self.contents.clone();
        for step in steps {
            state = state.after_applying(step);
            if let Step::Write {
                hard_state,
                cut,
                append,
            } = step
            {
                let hard_state = hard_state.map(|(term, vote)| HardState {
                    term: Term(term),
                    voted_for: vote.map(NodeId),
                });
                let entries: Arc<[Entry]> = (state.last_index() + 1 - append..=state.last_index())
                    .map(|index| generate_entry(state.term, index))
                    .collect();
                batch.push(hard_state, cut.map(LogIndex), entries);
            }
        }
        self.store.write(&batch)
    }

    fn write_snapshot(&mut self, last: Id, start: Id, replaces: bool) -> Result<(), StorageError> {
        let (meta, bytes) = generate_snapshot(last);
        let mut sink = self.store.snapshots().create(&meta)?;
        for piece in bytes.chunks(100_000) {
            sink.write(piece)?;
        }
        sink.finish()?;
        let mut batch = Batch::new();
        batch.push_snapshot(SnapshotWrite {
            snapshot: meta,
            log_start: LogId::new(Term(start.0), LogIndex(start.1)),
            replaces_log: replaces,
        });
        self.store.write(&batch)
    }
}

/// Prints a line with a single write, so that a kill cannot truncate it.
fn print_line(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{line}\n").as_bytes())?;
    out.flush().context("standard output")
}
