//! Records what a node concludes from every combination of its notes, and in which order it changes them.
//!
//! A crash can fall between any two notes, and other releases and the offline tools write them too. So a node can start
//! with combinations that it never creates itself.
//!
//! Each line of the two text files has a question, an answer, the number of combinations with that answer, and a hash of
//! those combinations. After a deliberate change, run these tests with `UPDATE_FROZEN=1`, and review the difference.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use raft_net::Frame;
use raft_storage::notes::{
    COPY, DAMAGED, DECLARED_WRONG, DOUBT, FAILED_BATCH, MINORITY, OUTVOTED, PREFIX, REBUILD,
    RESPONSES_CONFIRMED, TIE,
};

use super::*;
use crate::group::snapshots::damage::Healing;
use crate::machine::disk::damage::Damage;
use crate::machine::stack::DropOnLargeStack;
use crate::metrics::Registry;
use crate::shared::integrity::Finding;
use crate::simulation::Output;

/// The indexes that each note can have. They are below, equal to and above those with which the note is compared.
const INDEXES: [(&str, &[u64]); 10] = [
    (COPY, &[5, 6]),
    (TIE, &[5]),
    (MINORITY, &[5]),
    (RESPONSES_CONFIRMED, &[4, 5]),
    (OUTVOTED, &[5]),
    (REBUILD, &[4, 5]),
    (DECLARED_WRONG, &[4, 5]),
    (DOUBT, &[0, 5]),
    (FAILED_BATCH, &[5]),
    (DAMAGED, &[5]),
];
const EARLIER: LogIndex = LogIndex(3);
const APPLIED: LogIndex = LogIndex(7);

type StoredNotes = BTreeMap<String, LogIndex>;

fn combinations() -> Vec<StoredNotes> {
    let mut all = vec![StoredNotes::new()];
    for (key, indexes) in INDEXES {
        let without = all.clone();
        for index in indexes {
            for mut notes in without.iter().cloned() {
                notes.insert(key.to_owned(), LogIndex(*index));
                all.push(notes);
            }
        }
    }
    all
}

/// For each question and answer, the number of combinations and their hash.
#[derive(Default)]
struct Table(BTreeMap<(String, String), (u32, u32)>);

impl Table {
    fn add(&mut self, combination: usize, question: &str, answer: String) {
        let (count, hash) = self.0.entry((question.to_owned(), answer)).or_default();
        *count += 1;
        *hash = (hash.rotate_left(5) ^ combination as u32).wrapping_mul(0x9e37_79b9);
    }

    fn check(&self, file: &str, expected: &str) {
        let mut text = String::new();
        for ((question, answer), (count, hash)) in &self.0 {
            writeln!(text, "{question} | {answer} | {count} | {hash:08x}").unwrap();
        }

        if std::env::var_os("UPDATE_FROZEN").is_some() {
            let path = std::path::Path::new("..").join(file!());
            std::fs::write(path.with_file_name(file), text).unwrap();
            return;
        }

        for (found, expected) in text.lines().zip(expected.lines()) {
            assert_eq!(found, expected);
        }
        assert_eq!(text.lines().count(), expected.lines().count());
    }
}

/// A leader with a database, which can be reset to other notes much faster than a node can start.
struct Fixture {
    node: Node,
    ids: [NodeId; 3],
    metrics: Registry,
}

impl Fixture {
    fn new() -> Self {
        let (mut node, ids) = leader();
        node.set_progress(|it| it.index = APPLIED);

        let group = node.group();
        group.view.is_on_disk = true;
        group.snapshots.set_index(APPLIED);
        group.memory.history_end.record_read_index(LogIndex::ZERO);
        for id in &ids[1..] {
            let report = StatusReport {
                serves: true,
                ..StatusReport::default()
            };
            group.view.record_report(*id, report);
        }

        let metrics = Registry::new(ids[0]);
        Self { node, ids, metrics }
    }

    fn reset(&mut self, notes: &StoredNotes, is_halted: bool, has_new_doubt: bool) {
        for id in &self.ids[1..] {
            *status(&mut self.node, *id) = ReplicaStatus::default();
        }

        let group = self.node.group();
        group.comparer = Comparer::new(&group.view, &self.metrics);
        group.view.replica_status = ReplicaStatus::default();
        group.view.has_fingerprints = true;
        group.rebuild = Default::default();
        group.healing = Healing::new(true);
        self.node.reset_notes(notes, is_halted, has_new_doubt);
    }

    /// Returns the flags that are set in the status that the peers receive.
    fn flags_on_the_wire(&mut self) -> String {
        self.node.group().send_replica_status_to(self.ids[1]);
        let Some(Output::Frame {
            frame: Frame::Manage { data, .. },
            ..
        }) = self.node.outputs().pop()
        else {
            panic!("no status was sent");
        };

        let fields: BTreeMap<String, serde_json::Value> =
            rmp_serde::from_slice(&data[2..]).unwrap();
        let set: Vec<_> = fields.keys().filter(|name| fields[*name] == true).collect();
        format!("{set:?}")
    }

    fn answers(&mut self) -> Vec<(&'static str, String)> {
        let own = self.ids[0];
        self.node.group().on_state_pinned(PinnedState {
            index: MARKER,
            log_time_ms: 0,
            digest: 0,
            writer: Err::<DropOnLargeStack<_>, _>(String::new()),
        });
        self.node.group().view.replica_status.parts = None;

        let mut answers = self.node.applier_answers();
        answers.push(("wire", self.flags_on_the_wire()));
        answers.push((
            "sends a snapshot",
            self.node.sends_snapshot(self.ids[1]).to_string(),
        ));

        let group = self.node.group();
        let report = group.merge_report(UNIX_EPOCH);
        let member = report.members.iter().find(|it| it.id == own).unwrap();
        let flags = (member.is_outvoted, member.is_in_minority);
        answers.extend([
            ("not ready", format!("{:?}", group.view.why_not_serving())),
            ("obstacle", format!("{:?}", group.obstacle())),
            ("warning", format!("{:?}", group.comparison_warning())),
            ("condition", format!("{:?}", member.condition.kind)),
            ("unhealthy", format!("{:?}", member.unhealthy)),
            (
                "reported as outvoted, in the minority",
                format!("{flags:?}"),
            ),
            (
                "unfit to lead",
                group.unfit_to_lead().contains(&own).to_string(),
            ),
            ("disputed", group.view.integrity.is_disputed().to_string()),
            (
                "accepts a snapshot",
                group.snapshot_refusal().is_none().to_string(),
            ),
            ("wants a snapshot", format!("{:?}", group.wanted_snapshot())),
            (
                "checks its database",
                group.view.integrity.needs_database_check().to_string(),
            ),
        ]);
        answers
    }

    fn start(&mut self, last_entry: LogIndex, compares_responses: bool) {
        let group = self.node.group();
        group.view.serving.last_at_start = last_entry;
        group.view.config.compare_responses = compares_responses;
        group.adopt_notes();

        group.view.config.compare_responses = true;
    }

    fn conclude(&mut self, index: LogIndex, states: [u128; 3]) {
        report(&mut self.node, self.ids, index, states);
        self.node.group().conclude_comparison();
    }

    /// `trusted` and `wrong` are positions in `ids`, where this node is the first.
    fn decide(&mut self, index: LogIndex, trusted: usize, wrong: usize) {
        self.node.group().follow_decision(&Decision {
            index,
            trusted: self.ids[trusted],
            wrong: vec![self.ids[wrong]],
        });
    }

    fn resolve_doubt(&mut self, states: [u128; 3]) {
        report(&mut self.node, self.ids, MARKER, states);
        for id in self.ids {
            status(&mut self.node, id).version = Some(0);
        }
        self.node.group().resolve_doubt();
    }

    fn fail_to_restore(&mut self) {
        let group = self.node.group();
        let arrived = snapshot_from(self.ids[1], group.view.raft().unwrap());
        group.prepare_for_snapshot(arrived, Reply::for_caller(oneshot::channel().0, || true));
        group.on_state_set_aside(Err(SetAsideError::Restore(String::new())));
    }
}

type Scenario = (&'static str, fn(&mut Fixture));

const SCENARIOS: &[Scenario] = &[
    ("start", |it| it.start(MARKER, true)),
    ("start with a shorter log", |it| it.start(EARLIER, true)),
    ("start without comparing responses", |it| {
        it.start(MARKER, false)
    }),
    ("equal", |it| it.conclude(MARKER, [1, 1, 1])),
    ("equal to one voter", |it| it.conclude(MARKER, [1, 1, 0])),
    ("equal to all that serve", |it| {
        status(&mut it.node, it.ids[2]).is_outvoted_or_halted = true;
        it.conclude(MARKER, [1, 1, 0]);
    }),
    ("compared with no peer", |it| it.conclude(MARKER, [1, 0, 0])),
    ("in the minority", |it| it.conclude(MARKER, [2, 1, 1])),
    ("in the majority", |it| it.conclude(MARKER, [1, 1, 2])),
    ("tie", |it| it.conclude(MARKER, [1, 2, 3])),
    ("earlier tie", |it| it.conclude(EARLIER, [1, 2, 3])),
    ("responses disputed", |it| {
        it.node.group().on_responses_tied(EARLIER, MARKER, true)
    }),
    ("responses diverged", |it| {
        it.node.group().on_diverged(MARKER)
    }),
    ("responses agree", |it| {
        it.node.group().on_responses_agree(LogIndex(5))
    }),
    ("earlier responses agree", |it| {
        it.node.group().on_responses_agree(EARLIER)
    }),
    ("declared wrong", |it| it.decide(MARKER, 1, 0)),
    ("declared wrong earlier", |it| it.decide(EARLIER, 1, 0)),
    ("trusted", |it| it.decide(MARKER, 0, 1)),
    ("left out of a decision", |it| it.decide(MARKER, 1, 2)),
    ("snapshot not restored", Fixture::fail_to_restore),
    ("snapshot installed", |it| {
        it.node.group().become_copy(MARKER)
    }),
    ("snapshot restored", |it| it.node.group().continue_rebuild()),
    ("new doubt", |it| {
        it.node
            .set_progress(|progress| progress.has_new_doubt = true);
        it.node.group().publish_status();
        it.node.group().resolve_doubt();
    }),
    ("equal to a witness", |it| it.resolve_doubt([1, 1, 2])),
    ("unlike all witnesses", |it| it.resolve_doubt([1, 2, 2])),
    ("no witness", |it| {
        it.node.group().view.has_fingerprints = false;
        it.node.group().resolve_doubt();
    }),
    ("batch failed", |it| {
        it.node.group().record_finding(Finding::BatchFailed(MARKER));
    }),
    ("batch applied", |it| {
        it.node.group().record_finding(Finding::Applied(APPLIED));
    }),
    ("database damaged", |it| {
        it.node.group().on_database_damaged(Damage::Page)
    }),
    ("database intact", |it| {
        it.node.group().on_database_checked(MARKER, None)
    }),
    ("database restored", |it| {
        it.node.group().on_snapshot_restored(0)
    }),
];

#[actix::test]
async fn every_combination_of_notes_has_its_recorded_answers() {
    let mut fixture = Fixture::new();
    let mut table = Table::default();

    for (number, notes) in combinations().iter().enumerate() {
        for (applier, is_halted, has_new_doubt) in [
            ("", false, false),
            ("halted: ", true, false),
            ("new doubt: ", false, true),
        ] {
            fixture.reset(notes, is_halted, has_new_doubt);
            for (question, answer) in fixture.answers() {
                table.add(number, &format!("{applier}{question}"), answer);
            }
        }
    }

    table.check("answers.txt", include_str!("answers.txt"));
}

#[actix::test]
async fn every_combination_of_notes_is_changed_in_the_recorded_order() {
    let mut fixture = Fixture::new();
    let mut table = Table::default();

    for (number, notes) in combinations().iter().enumerate() {
        for (name, scenario) in SCENARIOS {
            fixture.reset(notes, false, false);
            scenario(&mut fixture);

            let describe = |(key, index): (String, Option<LogIndex>)| {
                let key = key.trim_start_matches(PREFIX);
                index.map_or_else(|| format!("no {key}"), |index| format!("{key} {index}"))
            };
            let stored = fixture.node.take_stored_notes();
            let changes: Vec<_> = stored.into_iter().map(describe).collect();
            table.add(number, name, changes.join(", "));
        }
    }

    table.check("changes.txt", include_str!("changes.txt"));
}
