//! Compares the messages sent and their outcomes with what was delivered.
//!
//! - All processes of all nodes must deliver a prefix of the same history, compared as whole lines (index, sender,
//!   text). So a replay after a restart equals what was delivered live before the restart.
//! - A message with the outcome `ack` appears in the history at its index, and one with `err` does not appear. A
//!   message may or may not appear if its outcome is `unknown`, or if its process was killed before answering.
//! - No message appears twice, and none appears that was never sent.
//! - No message overtakes an earlier one of the same process.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use crate::chat::node::Transcript;
use crate::chat::output::{Delivery, Outcome};
use crate::report::Report;

/// The kinds of violation. A count is reported for each kind, even if it is zero.
const VIOLATION_KINDS: [&str; 8] = [
    "lost_acks",
    "duplicates",
    "differences",
    "reorderings",
    "errs_in_log",
    "never_sent",
    "unanswered",
    "faults",
];

/// Collects the output of all processes of a cluster, and then checks it for lost, duplicated or reordered messages.
#[derive(Debug, Default)]
pub(crate) struct DeliveryAudit {
    /// The longest sequence of deliveries of any process so far.
    history: Vec<Delivery>,
    /// The recorded input and output of each exited process. The flag is true if the process was killed, and so may
    /// have left messages unanswered.
    transcripts: Vec<(Transcript, bool)>,
    findings: AuditResult,
}

/// The message counts and the violations that an audit of the delivered messages found.
#[derive(Debug, Default)]
pub(crate) struct AuditResult {
    /// A description of each violation, grouped by [kind](VIOLATION_KINDS).
    violations: BTreeMap<&'static str, Vec<String>>,
    pub(crate) sent: u64,
    pub(crate) acks: u64,
    refusals: u64,
    unknowns: u64,
    /// The number of messages whose process was killed before it answered.
    interrupted_count: u64,
    delivered_count: usize,
}

impl DeliveryAudit {
    /// Adds the input and output of a process that has exited. If the process was `killed`, it may have left messages
    /// unanswered.
    pub(crate) fn add_transcript(&mut self, mut transcript: Transcript, killed: bool) {
        let deliveries = std::mem::take(&mut transcript.deliveries);
        let mut pairs = deliveries.iter().zip(&self.history);
        if let Some((here, there)) = pairs.find(|(here, there)| here != there) {
            let name = &transcript.sender_name;
            let what = format!("{name} delivered {here:?} where others delivered {there:?}");
            self.findings.add_violation("differences", what);
        } else if deliveries.len() > self.history.len() {
            self.history = deliveries;
        }
        self.transcripts.push((transcript, killed));
    }

    /// Returns the largest number of messages that any process has delivered so far.
    pub(crate) fn delivered_count(&self) -> usize {
        self.history.len()
    }

    /// Returns the number of messages that the exited processes have acknowledged.
    pub(crate) fn ack_count(&self) -> usize {
        self.transcripts
            .iter()
            .flat_map(|(transcript, _)| &transcript.sent_messages)
            .filter(|(_, outcome)| matches!(outcome, Some(Outcome::Ack(_))))
            .count()
    }

    /// Records a violation if node `name` has delivered a different number of messages (`delivered`) than the longest
    /// history contains.
    pub(crate) fn check_all_delivered(&mut self, name: &str, delivered: usize) {
        let all = self.history.len();
        if delivered != all {
            let what = format!("{name} delivered {delivered} of {all} messages");
            self.findings.add_violation("differences", what);
        }
    }

    /// Compares the outcome of every message with the history.
    pub(crate) fn finish(self) -> AuditResult {
        let mut found = self.findings;
        found.delivered_count = self.history.len();
        for pair in self.history.windows(2) {
            if pair[0].index >= pair[1].index {
                let what = format!("{:?} is delivered before {:?}", pair[0], pair[1]);
                found.add_violation("differences", what);
            }
        }

        let mut indexes: HashMap<(&str, &str), Vec<u64>> = HashMap::new();
        for Delivery { index, from, text } in &self.history {
            indexes.entry((from, text)).or_default().push(*index);
        }

        for (transcript, killed) in &self.transcripts {
            for fault in &transcript.output_errors {
                found.add_violation("faults", fault.clone());
            }

            let mut previous = 0;
            for (text, outcome) in &transcript.sent_messages {
                let at = indexes
                    .remove(&(&transcript.sender_name, text))
                    .unwrap_or_default();
                let message = format!("{text:?} from {}", transcript.sender_name);
                found.check(&message, outcome.as_ref(), &at, *killed);
                if let Some(&index) = at.first() {
                    if index < previous {
                        let what =
                            format!("{message} is at {index}, its predecessor at {previous}");
                        found.add_violation("reorderings", what);
                    }
                    previous = index;
                }
            }
        }

        for ((from, text), at) in indexes {
            let what = format!("{text:?} from {from} appears at {at:?} but was never sent");
            found.add_violation("never_sent", what);
        }
        found
    }
}

impl AuditResult {
    fn add_violation(&mut self, kind: &'static str, description: String) {
        self.violations.entry(kind).or_default().push(description);
    }

    /// Counts one message, and checks that its outcome matches `at`, the indexes at which it was delivered.
    fn check(&mut self, message: &str, outcome: Option<&Outcome>, at: &[u64], killed: bool) {
        self.sent += 1;
        if at.len() > 1 {
            self.add_violation("duplicates", format!("{message} appears at {at:?}"));
        }
        match outcome {
            Some(Outcome::Ack(index)) => {
                self.acks += 1;
                if !at.contains(index) {
                    let what = format!("{message} was acknowledged at {index} but is at {at:?}");
                    self.add_violation("lost_acks", what);
                }
            }
            Some(Outcome::Err(reason)) => {
                self.refusals += 1;
                if !at.is_empty() {
                    let what = format!("{message} was refused ({reason}) but is at {at:?}");
                    self.add_violation("errs_in_log", what);
                }
            }
            Some(Outcome::Unknown(_)) => self.unknowns += 1,
            None if killed => self.interrupted_count += 1,
            None => self.add_violation("unanswered", format!("{message} was never answered")),
        }
    }

    /// Prints the message counts, and records each violation as a failure in `report`.
    pub(crate) fn add_to_report(&self, report: &mut Report) {
        report.print_progress(&self.to_string());
        for kind in VIOLATION_KINDS {
            report.add_fault_count(kind, 0);
        }
        for (kind, violations) in &self.violations {
            report.add_fault_count(kind, violations.len() as u64);
        }
    }
}

impl fmt::Display for AuditResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} sent: {} acknowledged, {} refused, {} unknown, {} unanswered because of a kill; {} delivered",
            self.sent,
            self.acks,
            self.refusals,
            self.unknowns,
            self.interrupted_count,
            self.delivered_count
        )?;
        for (kind, violations) in &self.violations {
            write!(f, "\n  {kind}: {}", violations.len())?;
            for example in violations.iter().take(5) {
                write!(f, "\n    {example}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery(index: u64, text: &str) -> Delivery {
        Delivery {
            index,
            from: "n1".into(),
            text: text.into(),
        }
    }

    fn transcript(sent: &[(&str, Option<Outcome>)], deliveries: &[Delivery]) -> Transcript {
        Transcript {
            sender_name: "n1".into(),
            sent_messages: sent
                .iter()
                .map(|(text, outcome)| ((*text).to_owned(), outcome.clone()))
                .collect(),
            deliveries: deliveries.to_vec(),
            output_errors: Vec::new(),
        }
    }

    fn audit(transcripts: Vec<Transcript>) -> AuditResult {
        let mut audit = DeliveryAudit::default();
        for transcript in transcripts {
            audit.add_transcript(transcript, false);
        }
        audit.finish()
    }

    #[test]
    fn a_correct_run_has_no_violations() {
        let history = [delivery(2, "a"), delivery(3, "c")];
        let unknown = || Some(Outcome::Unknown(String::new()));
        let sent = [
            ("a", Some(Outcome::Ack(2))),
            ("b", Some(Outcome::Err("busy".into()))),
            ("c", unknown()),
            ("d", unknown()),
        ];
        let found = audit(vec![
            transcript(&sent, &history),
            transcript(&[], &history[..1]),
        ]);
        assert!(found.violations.is_empty(), "{found}");
        let outcomes = (found.acks, found.refusals, found.unknowns);
        assert_eq!(
            (found.sent, outcomes, found.delivered_count),
            (4, (1, 1, 2), 2)
        );
    }

    #[test]
    fn the_order_is_checked_for_each_process() {
        let history = [delivery(2, "c"), delivery(3, "a")];
        let sent = [("a", None), ("b", None), ("c", None)];
        let found = audit(vec![transcript(&sent, &history)]);
        assert_eq!(
            found.violations["reorderings"],
            [r#""c" from n1 is at 2, its predecessor at 3"#]
        );
        let first = transcript(&sent[..2], &[]);
        let restarted = transcript(&sent[2..], &history);
        let found = audit(vec![first, restarted]);
        assert!(!found.violations.contains_key("reorderings"), "{found}");
    }

    #[test]
    fn each_kind_of_violation_is_detected() {
        let detects =
            |kind, transcripts| assert_eq!(audit(transcripts).violations[kind].len(), 1, "{kind}");
        let ack = |index| Some(Outcome::Ack(index));
        let once = [delivery(2, "a")];
        detects("lost_acks", vec![transcript(&[("a", ack(2))], &[])]);
        detects("lost_acks", vec![transcript(&[("a", ack(3))], &once)]);
        let twice = [delivery(2, "a"), delivery(3, "a")];
        detects("duplicates", vec![transcript(&[("a", ack(2))], &twice)]);
        let refused = Some(Outcome::Err("busy".into()));
        detects("errs_in_log", vec![transcript(&[("a", refused)], &once)]);
        detects("never_sent", vec![transcript(&[], &once)]);
        detects("unanswered", vec![transcript(&[("a", None)], &[])]);
        let sent = [("a", ack(2)), ("b", ack(3))];
        let first = || transcript(&sent, &[delivery(2, "a"), delivery(3, "b")]);
        let other_order = transcript(&[], &[delivery(2, "b"), delivery(3, "a")]);
        detects("differences", vec![first(), other_order]);
        let other_index = transcript(&[], &[delivery(2, "a"), delivery(4, "b")]);
        detects("differences", vec![first(), other_index]);
    }
}
