//! Mistakes that show only in a rollback, or without the time of day.

use raft_actor::testing::{CheckFailure, Rng, Rule, check};
use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize};

const CORRECT: u8 = 0;
const KEEPS_VERSION: u8 = 1;
const ACCEPTS_EARLY: u8 = 2;
const REFUSES_DIFFERENTLY: u8 = 3;
const UNWRAPS_TIME: u8 = 4;

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Add,
    Tag(u8),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    count: u64,
}

impl SimpleStateMachine for Old {
    type Command = OldCommand;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: OldCommand) {
        self.count += 1;
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New<const MISTAKE: u8> {
    count: u64,
    #[serde(default)]
    tags: Vec<u8>,
    #[serde(skip)]
    version: u32,
}

impl<const MISTAKE: u8> SimpleStateMachine for New<MISTAKE> {
    type Command = Command;
    type Response = ();

    fn check(&self, at: EntryContext, command: &Command) -> Result<(), ApplyError> {
        assert!(MISTAKE != UNWRAPS_TIME && self.version == 0 || at.unix_time_ms().is_some());
        match (command, self.version, MISTAKE) {
            (Command::Tag(_), 0, CORRECT | UNWRAPS_TIME) => Err(ApplyError::unknown_command()),
            (Command::Tag(_), 0, REFUSES_DIFFERENTLY) => Err(ApplyError::new("not yet")),
            _ => Ok(()),
        }
    }

    fn apply(&mut self, _: EntryContext, command: Command) {
        match command {
            Command::Add => self.count += 1,
            Command::Tag(tag) => self.tags.push(tag),
        }
    }

    fn supported_version(&self) -> u32 {
        u32::from(MISTAKE != KEEPS_VERSION)
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.version = to;
    }
}

fn run<const MISTAKE: u8>(is_strict: bool) -> Result<(), CheckFailure> {
    super::fix_seeds();
    let draw = |rng: &mut Rng| {
        if rng.bool() {
            Command::Add
        } else {
            Command::Tag(7)
        }
    };
    let check = check(New::<MISTAKE>::default, draw, |it| {
        (it.count, it.tags.clone())
    })
    .upgrade_from(Old::default)
    .seeds(20);
    if is_strict { check.strict() } else { check }.try_run()
}

#[test]
fn a_lost_write_fails_a_strict_check() {
    for (result, text) in [
        (
            run::<KEEPS_VERSION>(true),
            "would lose the value of the field `tags`",
        ),
        (run::<ACCEPTS_EARLY>(true), "`Tag` is not refused"),
    ] {
        let failure = result.unwrap_err();
        assert_eq!(failure.rule, Rule::RollbackKeepsWrites);
        assert_eq!(failure.steps, ["entry 2: command Tag(7)"]);
        assert!(failure.details.contains(text), "{failure}");
    }
}

/// Warnings go directly to the standard error, so this test runs itself in a second process.
#[test]
fn other_findings_are_warnings() {
    const IS_CHILD: &str = "RAFT_TEST_PRINTS_WARNINGS";
    if std::env::var_os(IS_CHILD).is_some() {
        run::<CORRECT>(true).unwrap();
        run::<KEEPS_VERSION>(false).unwrap();
        run::<REFUSES_DIFFERENTLY>(true).unwrap();
        return run::<UNWRAPS_TIME>(true).unwrap();
    }
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .arg("other_findings_are_warnings")
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    let warnings: Vec<_> = text
        .lines()
        .filter(|line| line.starts_with("warning"))
        .collect();
    assert!(output.status.success() && warnings.len() == 3, "{output:?}");
    let expected = [
        "must not lose an acknowledged write",
        "`Tag` is not refused",
        "`unix_time_ms()` is `None`",
    ];
    for (warning, text) in warnings.iter().zip(expected) {
        assert!(warning.contains(text), "{warning}");
    }
}
