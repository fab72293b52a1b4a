//! [`check`]: looks for a list of commands on which a state machine breaks a rule, and shortens it.
//!
//! [`case`] generates the lists, [`rules`] tests one, and [`replica`] runs the state machine as a node does.
//! [`findings`] looks at the results of all lists together, and [`delayed_switch`] repeats the lists without a switch.
//!
//! Invariant: a list of steps determines everything that the state machine receives, so a seed repeats a failure.

mod case;
mod delayed_switch;
mod findings;
mod losses;
mod order;
mod replica;
mod rules;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io::Write as _;
use std::mem::Discriminant;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Rng;
use crate::StateMachine;
use crate::comparison::{Fingerprint, PartHash};
use crate::delivery::TaskThread;
use crate::machine::variants::{Name, Variants, hides_variants};
use crate::machine::{Machine, codec, stack};
use case::{Log, Step};
use findings::Findings;
use rules::{Observation, Subject, Violation};

const SEED_VARIABLE: &str = "RAFT_CHECK_SEED";
/// The default number of seeds. A state machine with a database needs files and syncs, so it gets a tenth as many.
const DEFAULT_SEEDS: u64 = 200;
/// The check waits for the system clock to change only once for this many lists.
const SEEDS_PER_WAIT: u64 = 250;
/// How long the check waits before it applies a list again. Many programs read the clock in whole seconds.
const CLOCK_WAIT: Duration = Duration::from_secs(1);
/// Shortening ends when the lists that it has tried have this many steps in total.
const MAX_SHORTENING_STEPS: usize = 20_000;

/// Prepares a test that finds mistakes in a state machine. It needs no runtime. [`Rule`] lists what it tests.
///
/// - `new_machine` creates an empty state machine. For a database, pass [`OnDisk::new`](crate::OnDisk::new). Each state
///   machine needs its own lock or actor. Start that actor on another arbiter, because the check blocks its thread.
/// - `random_command` creates a command. Choose keys from a small set, so that the commands affect each other.
/// - `view` returns the whole state in a form that can be compared. The result must not share any data that later
///   commands change. All NaNs count as equal. [`check_by_fingerprint`] needs no view.
///
/// ```
/// use std::collections::HashMap;
/// use raft_actor::{ApplyError, EntryContext, SimpleStateMachine, testing};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Store(HashMap<u8, u64>);
///
/// impl SimpleStateMachine for Store {
///     type Command = (u8, u64);
///     type Response = Option<u64>;
///
///     fn apply(&mut self, _: EntryContext, (key, value): (u8, u64)) -> Option<u64> {
///         self.0.insert(key, value)
///     }
/// }
///
/// testing::check(Store::default, |rng| (rng.u8(..5), rng.u64(..)), |store| store.0.clone())
///     .invariant(|store| store.0.len() <= 5)
/// #   .seeds(20)
///     .run();
/// ```
///
/// The check cannot find these mistakes:
///
/// - A missing sync.
/// - A dependence on the host, or on global variables that do not change.
/// - A long timeout that uses `Instant`.
/// - A mistake that needs one exact value. Draw that value more often, or try more seeds.
/// - A mistake that needs more than about 250 commands. If your state machine has a limit such as 1,000 items in a
///   queue, lower that limit in the test.
/// - A dependence on units of the system time that are longer than a second, such as the date. To find it on Linux,
///   install `faketime`, and run the test with a clock that advances by 25 hours at each reading:
///
/// ```text
/// cargo test --config 'target."cfg(unix)".runner = ["faketime", "--exclude-monotonic", "-f", "+0 i25h"]' NAME_OF_THE_TEST
/// ```
///
/// The check advances the log time by about one deadline at a time. So if a timer fires every second, the check does
/// not reach deadlines that are much later.
pub fn check<'a, M, V>(
    new_machine: impl Fn() -> M + 'a,
    random_command: impl Fn(&mut Rng) -> M::Command + 'a,
    view: impl Fn(&M) -> V + 'a,
) -> Check<'a, M, V>
where
    M: StateMachine<Command: Debug, Response: Debug>,
    V: PartialEq + Debug,
{
    let mut machine = new_machine();
    let version = machine.supported_version();
    let is_database = machine.disk_hook().is_some();

    Check {
        subject: Subject {
            new_machine: Box::new(move || Box::new(new_machine())),
            version,
            view: Box::new(view),
            invariants: Vec::new(),
            old: None,
            view_ignores_order: false,
        },
        random_command: Box::new(random_command),
        seed_count: if is_database {
            DEFAULT_SEEDS / 10
        } else {
            DEFAULT_SEEDS
        },
        seed: None,
        is_strict: false,
    }
}

/// Like [`check`], but with the [fingerprint](StateMachine::fingerprint) as the view. So it also finds a fingerprint
/// that differs between correct replicas. A failure shows the hash of each part, and no values. A fingerprint ignores the
/// order of lists, so this check compares those in the replicas' snapshots.
///
/// The test fails if the state machine has no fingerprint.
pub fn check_by_fingerprint<'a, M>(
    new_machine: impl Fn() -> M + 'a,
    random_command: impl Fn(&mut Rng) -> M::Command + 'a,
) -> Check<'a, M, BTreeMap<String, PartHash>>
where
    M: StateMachine<Command: Debug, Response: Debug>,
{
    let mut check = check(new_machine, random_command, |machine| {
        let writer = machine
            .fingerprint()
            .expect("`fingerprint` has failed")
            .expect(
                "the state machine has no fingerprint: implement it, or use `check` with a view",
            );
        Fingerprint::compute(writer, None, None).expect("`fingerprint` has failed")
    });
    check.subject.view_ignores_order = true;
    check
}

/// A test of a state machine `M` with the view `V`. [`check`] creates it.
#[must_use = "call `run`"]
#[non_exhaustive]
pub struct Check<'a, M: StateMachine, V> {
    subject: Subject<'a, M, V>,
    random_command: Box<RandomCommand<'a, M::Command>>,
    seed_count: u64,
    seed: Option<u64>,
    is_strict: bool,
}

type RandomCommand<'a, C> = dyn Fn(&mut Rng) -> C + 'a;
type NewMachine<'a> = dyn Fn() -> Box<dyn Machine> + 'a;

/// The previous release of a state machine.
struct OldRelease<'a> {
    new_machine: Box<NewMachine<'a>>,
    version: u32,
    /// The variants of the old release, if the nodes know those of both releases.
    variants: Option<Variants>,
    /// Returns a command as the old release would propose it, or `None` if it has no such command.
    convert: fn(&[u8]) -> Option<Bytes>,
}

impl OldRelease<'_> {
    /// Returns the name of the variant of `command`, if this release is known to lack it.
    fn missing_variant<'c>(&self, command: &'c [u8]) -> Option<&'c str> {
        let variants = self.variants?;
        let name = Name::of(command)?.text();
        if variants.find(name).is_some() {
            return None;
        }
        str::from_utf8(name).ok()
    }

    /// Returns the forms in which `command` can reach the log while some nodes run this release.
    fn forms_of(&self, command: &Bytes) -> Vec<Bytes> {
        let is_held_back = self.missing_variant(command).is_some();

        let mut forms = Vec::new();
        if let Some(converted) = (self.convert)(command)
            && (is_held_back || converted != *command)
        {
            forms.push(converted);
        }
        if !is_held_back {
            forms.push(command.clone());
        }
        forms
    }
}

/// Ends the details of [`Rule::CompatibleBeforeSwitch`].
const UPGRADE_ADVICE: &str = "\nTo change a command, leave its variant as it is, and add a new variant to the outermost enum. For \
    any other change, raise `supported_version`, and behave like the old release until the switch. Until then, refuse \
    what that release cannot decode with `unknown_command()`. If the state's type has changed, write and read its \
    snapshots in the old format until then: see `SimpleStateMachine::old_format`";

/// A rule that a state machine must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rule {
    /// Two replicas that apply the same log compute the same responses and the same state.
    #[error(
        "results must not depend on the clock, on random numbers or on the order of a `HashMap`"
    )]
    Deterministic,
    /// No method panics or returns a fatal error.
    #[error("the state machine must not panic or fail")]
    NoFailure,
    /// A refused command leaves the view as it was.
    #[error("a refused command must not change the state")]
    RefusalChangesNothing,
    /// Each [invariant](Check::invariant) holds after every entry.
    #[error("the invariants must hold")]
    Invariant,
    /// A new replica that restores a snapshot continues like the one that took it.
    #[error("a snapshot must contain the whole state")]
    SnapshotIsComplete,
    /// A restored replica has the same next deadline.
    #[error("timers must survive a snapshot")]
    SnapshotKeepsTimers,
    /// A snapshot that is written after further commands does not contain them.
    #[error("a snapshot must not share its state with the running state machine")]
    SnapshotIsIsolated,
    /// A replica that is behind and restores a snapshot keeps nothing of its own state.
    #[error("a restore must replace the whole state")]
    RestoreReplacesState,
    /// The results of a database do not depend on where its transactions end.
    #[error("a transaction must read its own writes")]
    TransactionReadsOwnWrites,
    /// A database that loses a transaction and is opened again continues from the previous one.
    #[error("a database must keep its whole state and its records in the transaction")]
    TransactionHasAllChanges,
    /// Until the switch, a new release computes what the [old one](Check::upgrade_from) does, and each can restore the
    /// other's snapshots.
    #[error("until the version switch, a new release must behave like the old one")]
    CompatibleBeforeSwitch,
    /// A due timer changes the view or its deadline, and neither `on_deadline` nor `next_deadline` fails every time. Only
    /// a [strict](Check::strict) check fails because of this rule.
    #[error("a due timer must handle its deadline")]
    TimerWorks,
    /// Each variant of the command is accepted at least once. Only a [strict](Check::strict) check fails because of this
    /// rule.
    #[error("each kind of command must be accepted at least once")]
    CommandIsAccepted,
    /// A new variant changes nothing that a rollback to the [old release](Check::upgrade_from) would lose. Only a
    /// [strict](Check::strict) check fails because of this rule.
    #[error("a rollback must not lose an acknowledged write")]
    RollbackKeepsWrites,
    /// A new release reads every field of the [old one's](Check::upgrade_from) commands, because it applies them again.
    #[error("a new release must read every field of the old commands")]
    UpgradeKeepsFields,
    /// A new release has a [fingerprint](crate::StateMachine::fingerprint) if the [old one](Check::upgrade_from) has.
    #[error("a new release must keep the fingerprint")]
    UpgradeKeepsFingerprint,
}

/// A broken rule, and how to see it again.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
#[error(
    "{rule}\n{details}\n{}To repeat this, set {SEED_VARIABLE}={seed}",
    list_steps(steps)
)]
pub struct CheckFailure {
    /// The rule that the state machine has broken.
    pub rule: Rule,
    /// What has differed or failed.
    pub details: String,
    /// The shortest list that was found: commands, and events such as a snapshot.
    pub steps: Vec<String>,
    /// The value for [`Check::seed`].
    pub seed: u64,
}

fn list_steps(steps: &[String]) -> String {
    if steps.is_empty() {
        return String::new();
    }
    format!("steps:\n  {}\n", steps.join("\n  "))
}

impl<'a, M, V> Check<'a, M, V>
where
    M: StateMachine<Command: Debug, Response: Debug>,
    V: PartialEq + Debug,
{
    /// Adds a condition that the state must meet after every entry.
    pub fn invariant(mut self, holds: impl Fn(&M) -> bool + 'a) -> Self {
        self.subject.invariants.push(Box::new(holds));
        self
    }

    /// Also tests a rolling upgrade from the release that `new_machine` creates. During the upgrade, both releases
    /// receive each command as the old one would send it, and as the new one sends it. Only a new variant of the
    /// command waits for the end of the upgrade, as it does in a cluster. The check also tests a
    /// [rollback](Rule::RollbackKeepsWrites) after clients have used that variant.
    pub fn upgrade_from<O: StateMachine>(mut self, new_machine: impl Fn() -> O + 'a) -> Self {
        self.subject.old = Some(OldRelease {
            version: new_machine().supported_version(),
            variants: Variants::of::<M::Command>().and(Variants::of::<O::Command>()),
            new_machine: Box::new(move || Box::new(new_machine())),
            convert: |bytes| {
                let command = codec::decode::<O::Command>(bytes).ok()?;
                codec::encode(&command).ok()
            },
        });
        self
    }

    /// Sets the number of random seeds. The default is 200, or 20 for a database. Each seed makes a list of up to 60
    /// commands, and every tenth list has 260 additional commands.
    pub fn seeds(mut self, count: u64) -> Self {
        self.seed_count = count.max(1);
        self
    }

    /// Makes the test fail if it breaks [`Rule::TimerWorks`], [`Rule::RollbackKeepsWrites`] or [`Rule::CommandIsAccepted`].
    /// Otherwise, the check only prints a warning. With a single seed, the last rule also only warns, because one list may
    /// be too short for it. A failure that occurs only without the time of day is always just a warning.
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Tests only this seed. The environment variable `RAFT_CHECK_SEED` does the same.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Runs the test. This takes at least a second, so that the clock changes.
    ///
    /// # Panics
    /// The state machine breaks a rule, or the test cannot run; see [`try_run`](Self::try_run).
    #[track_caller]
    pub fn run(self) {
        if let Err(failure) = self.try_run() {
            panic!("{failure}");
        }
    }

    /// Like [`run`](Self::run), but returns the failure.
    ///
    /// # Errors
    /// The state machine breaks a rule.
    ///
    /// # Panics
    /// A command cannot be encoded, a thread or a temporary folder cannot be created, or `RAFT_CHECK_SEED` is not a number.
    pub fn try_run(self) -> Result<(), CheckFailure> {
        let task_thread = TaskThread::without_node().expect("cannot start a thread");

        // Otherwise, each snapshot and each fingerprint would allocate a stack.
        task_thread
            .spawner()
            .run(|| stack::with_large_stack(|| self.run_seeds()))
    }

    fn run_seeds(&self) -> Result<(), CheckFailure> {
        let parse = |text: String| {
            text.parse()
                .unwrap_or_else(|_| panic!("{SEED_VARIABLE} is not a number: {text}"))
        };
        let single_seed = self
            .seed
            .or_else(|| std::env::var(SEED_VARIABLE).ok().map(parse));
        let (first, count) = match single_seed {
            Some(seed) => (seed, 1),
            None => (u64::from(fastrand::u32(..)), self.seed_count),
        };

        let variants = case::find_variants(&self.random_command);
        let mut findings = Findings::<M::Command>::new();
        for offset in (0..count).step_by(SEEDS_PER_WAIT as usize) {
            let lists = (offset..count.min(offset + SEEDS_PER_WAIT))
                .map(|n| self.generate(first + n, &variants));
            let observe = |position: usize, log: &Log, trace: &[Observation<V>]| {
                findings.add(first + offset + position as u64, log, trace);
            };

            if let Some((position, steps, violation)) = self.find_violation(lists, None, observe) {
                let (steps, Violation { rule, mut details }) = self.shorten(steps, violation);
                if rule == Rule::CompatibleBeforeSwitch {
                    details += UPGRADE_ADVICE;
                }

                let (log, _) = self.subject.record(&steps);
                return Err(CheckFailure {
                    rule,
                    details,
                    steps: log.describe::<M::Command>(),
                    seed: first + offset + position as u64,
                });
            }
        }

        if hides_variants::<M::Command>() {
            let _ = writeln!(
                std::io::stderr(),
                "warning from `testing::check`: the command's type hides its variants, for example with `tag` or \
                 `untagged`. So a new variant needs a new version, which `upgrade_from` checks"
            );
        }

        let mut lists = (0..count).map(|n| (first + n, self.generate(first + n, &variants)));
        let subject = &self.subject;
        let rollback = match &subject.old {
            Some(old) if old.variants.is_some() => Self::find_worst(lists.clone(), |steps, log| {
                subject.test_rollback(old, steps, log)
            }),
            _ => None,
        };
        let time = lists.find_map(|list| {
            Self::find_worst([list], |steps, log| subject.test_without_time(steps, log))
        });

        for failure in findings.into_failures().chain(rollback).chain(time) {
            let can_fail = match failure.rule {
                Rule::TimerWorks | Rule::RollbackKeepsWrites => true,
                Rule::CommandIsAccepted => count > 1,
                _ => false,
            };
            if self.is_strict && can_fail {
                return Err(failure);
            }

            // `cargo test` would hide the output of `eprintln` in a test that passes.
            let CheckFailure { rule, details, .. } = failure;
            let _ = writeln!(
                std::io::stderr(),
                "warning from `testing::check`: {rule}, but {details}"
            );
        }
        Ok(())
    }

    /// Returns the first lost write that `test` finds in `lists`, with a shortened list, or else another violation.
    fn find_worst(
        lists: impl IntoIterator<Item = (u64, Vec<Step>)>,
        test: impl Fn(&[Step], &mut Log) -> Result<(), Violation>,
    ) -> Option<CheckFailure> {
        let run = |seed, list: &[Step]| {
            let mut log = Log::default();
            let Violation { rule, details } = test(list, &mut log).err()?;
            Some(CheckFailure {
                rule,
                details,
                steps: log.describe::<M::Command>(),
                seed,
            })
        };
        let is_loss = |failure: &CheckFailure| failure.rule == Rule::RollbackKeepsWrites;

        let mut found = lists
            .into_iter()
            .filter_map(|(seed, list)| Some((run(seed, &list)?, list)));
        let (mut worst, mut steps) = found.next()?;
        if !is_loss(&worst)
            && let Some((loss, list)) = found.find(|(failure, _)| is_loss(failure))
        {
            worst = loss;
            steps = list;
        }

        while is_loss(&worst) {
            let shorter = case::shorter_lists(&steps, false)
                .into_iter()
                .find_map(|list| {
                    let loss = run(worst.seed, &list).filter(is_loss)?;
                    Some((loss, list))
                });
            let Some((loss, list)) = shorter else { break };
            worst = loss;
            steps = list;
        }

        Some(worst)
    }

    fn generate(&self, seed: u64, variants: &[Discriminant<M::Command>]) -> Vec<Step> {
        case::generate(seed, variants, &self.random_command, |command| {
            codec::encode(&command).unwrap_or_else(|error| panic!("{command:?}: {error}"))
        })
    }

    /// Returns the first list that breaks a rule, with its position and the violation. If `wanted` is set, only that
    /// rule counts. `observe` receives each list that has passed.
    fn find_violation(
        &self,
        lists: impl Iterator<Item = Vec<Step>>,
        wanted: Option<Rule>,
        mut observe: impl FnMut(usize, &Log, &[Observation<V>]),
    ) -> Option<(usize, Vec<Step>, Violation)> {
        let subject = &self.subject;
        let mut passed = Vec::new();
        let mut recorded_at = Instant::now();
        let mut found = None;

        for (position, steps) in lists.enumerate() {
            let (log, trace) = subject.record(&steps);
            recorded_at = Instant::now();
            let result = trace.and_then(|trace| subject.test(&log, &trace, wanted).map(|()| trace));
            match result {
                Ok(trace) => {
                    observe(position, &log, &trace);
                    passed.push((position, steps, log, trace));
                }
                Err(violation) if wanted.is_none_or(|rule| rule == violation.rule) => {
                    found = Some((position, steps, violation));
                    break;
                }
                Err(_) => {}
            }
        }

        // Apply the lists that have passed again, after the clock has changed.
        match (wanted, &found) {
            (None | Some(Rule::Deterministic), None) if !passed.is_empty() => {
                std::thread::sleep(CLOCK_WAIT.saturating_sub(recorded_at.elapsed()));
            }
            (Some(Rule::Deterministic), Some(_)) => {}
            _ => return found,
        }

        for (position, steps, log, trace) in passed {
            if let Err(violation) = subject.repeat(&log, &trace) {
                return Some((position, steps, violation));
            }
        }
        found
    }

    fn shorten(&self, mut steps: Vec<Step>, mut violation: Violation) -> (Vec<Step>, Violation) {
        let mut tried_steps = 0;
        loop {
            let tries_singles = violation.rule == Rule::Deterministic;
            let lists = case::shorter_lists(&steps, tries_singles)
                .into_iter()
                .take_while(|list| {
                    tried_steps += list.len();
                    tried_steps <= MAX_SHORTENING_STEPS
                });

            let Some((_, shorter, found)) =
                self.find_violation(lists, Some(violation.rule), |_, _, _| {})
            else {
                break;
            };
            steps = shorter;
            violation = found;
        }

        (steps, violation)
    }
}

impl<M: StateMachine, V> Debug for Check<'_, M, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check").finish_non_exhaustive()
    }
}
