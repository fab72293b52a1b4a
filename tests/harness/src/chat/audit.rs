//! Compares the messages sent and their outcomes with what was delivered.
//!
//! - All processes of all nodes must deliver a prefix of the same history, compared as whole lines (index, sender,
//!   text). So a replay after a restart equals what was delivered live before the restart.
//! - A message with the outcome `ack` appears in the history at its index, and one with `err` does not appear. A
//!   message may or may not appear if its outcome is `unknown`, or if its process was killed before answering.
//! - No message appears twice, and none appears that was never sent.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use crate::chat::node::Transcript;
use crate::chat::output::{Delivery, Outcome};
use crate::report::Report;

/// The kinds of violation. A count is reported for each kind, even if it is zero.
const KINDS: [&str; 7] = [
    "lost_acks",
    "duplicates",
    "differences",
    "errs_in_log",
    "never_sent",
    "unanswered",
    "faults",
];

/// Collects the output of all processes of a cluster, and then checks it.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// The longest sequence of deliveries of any process so far.
    history: Vec<Delivery>,
    /// The transcripts of the exited processes. The flag is true if the process may have left messages unanswered.
    transcripts: Vec<(Transcript, bool)>,
    findings: Findings,
}

/// The result of an audit.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// A description of each violation, by [kind](KINDS).
    violations: BTreeMap<&'static str, Vec<String>>,
    pub(crate) sent: u64,
    pub(crate) acks: u64,
    errs: u64,
    unknowns: u64,
    /// The number of messages whose process was killed before it answered.
    interrupted: u64,
    delivered: usize,
}

impl Audit {
    /// Adds a process that has exited. If it was `killed`, it may have left messages unanswered.
    pub(crate) fn add(&mut self, mut transcript: Transcript, killed: bool) {
        let deliveries = std::mem::take(&mut transcript.deliveries);
        let mut pairs = deliveries.iter().zip(&self.history);
        if let Some((here, there)) = pairs.find(|(here, there)| here != there) {
            let name = &transcript.name;
            let what = format!("{name} delivered {here:?} where others delivered {there:?}");
            self.findings.add("differences", what);
        } else if deliveries.len() > self.history.len() {
            self.history = deliveries;
        }
        self.transcripts.push((transcript, killed));
    }

    /// The length of the longest history so far.
    pub(crate) fn delivered(&self) -> usize {
        self.history.len()
    }

    /// Records a violation if node `name`, which has `delivered` messages, lacks part of the history.
    pub(crate) fn expect_complete(&mut self, name: &str, delivered: usize) {
        let all = self.history.len();
        if delivered != all {
            let what = format!("{name} delivered {delivered} of {all} messages");
            self.findings.add("differences", what);
        }
    }

    /// Compares the outcome of every message with the history.
    pub(crate) fn finish(self) -> Findings {
        let mut found = self.findings;
        found.delivered = self.history.len();
        for pair in self.history.windows(2) {
            if pair[0].index >= pair[1].index {
                let what = format!("{:?} is delivered before {:?}", pair[0], pair[1]);
                found.add("differences", what);
            }
        }
        let mut indexes: HashMap<(&str, &str), Vec<u64>> = HashMap::new();
        for Delivery { index, from, text } in &self.history {
            indexes.entry((from, text)).or_default().push(*index);
        }
        for (transcript, killed) in &self.transcripts {
            for fault in &transcript.faults {
                found.add("faults", fault.clone());
            }
            for (text, outcome) in &transcript.sent {
                let at = indexes
                    .remove(&(&transcript.name, text))
                    .unwrap_or_default();
                let message = format!("{text:?} from {}", transcript.name);
                found.check(&message, outcome.as_ref(), &at, *killed);
            }
        }
        for ((from, text), at) in indexes {
            let what = format!("{text:?} from {from} appears at {at:?} but was never sent");
            found.add("never_sent", what);
        }
        found
    }
}

impl Findings {
    fn add(&mut self, kind: &'static str, description: String) {
        self.violations.entry(kind).or_default().push(description);
    }

    /// Counts one message, and checks that its outcome matches `at`, the indexes at which it was delivered.
    fn check(&mut self, message: &str, outcome: Option<&Outcome>, at: &[u64], killed: bool) {
        self.sent += 1;
        if at.len() > 1 {
            self.add("duplicates", format!("{message} appears at {at:?}"));
        }
        match outcome {
            Some(Outcome::Ack(index)) => {
                self.acks += 1;
                if !at.contains(index) {
                    let what = format!("{message} was acknowledged at {index} but is at {at:?}");
                    self.add("lost_acks", what);
                }
            }
            Some(Outcome::Err(reason)) => {
                self.errs += 1;
                if !at.is_empty() {
                    let what = format!("{message} was refused ({reason}) but is at {at:?}");
                    self.add("errs_in_log", what);
                }
            }
            Some(Outcome::Unknown(_)) => self.unknowns += 1,
            None if killed => self.interrupted += 1,
            None => self.add("unanswered", format!("{message} was never answered")),
        }
    }

    /// Prints the findings, and adds the violations to the faults of the report.
    pub(crate) fn report(&self, report: &mut Report) {
        report.print(&self.to_string());
        for kind in KINDS {
            report.count(kind, 0);
        }
        for (kind, violations) in &self.violations {
            report.count(kind, violations.len() as u64);
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} sent: {} acknowledged, {} refused, {} unknown, {} unanswered because of a kill; {} delivered",
            self.sent, self.acks, self.errs, self.unknowns, self.interrupted, self.delivered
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
            name: "n1".into(),
            sent: sent
                .iter()
                .map(|(text, outcome)| ((*text).to_owned(), outcome.clone()))
                .collect(),
            deliveries: deliveries.to_vec(),
            faults: Vec::new(),
        }
    }

    fn audit(transcripts: Vec<Transcript>) -> Findings {
        let mut audit = Audit::default();
        for transcript in transcripts {
            audit.add(transcript, false);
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
        let outcomes = (found.acks, found.errs, found.unknowns);
        assert_eq!((found.sent, outcomes, found.delivered), (4, (1, 1, 2), 2));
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
