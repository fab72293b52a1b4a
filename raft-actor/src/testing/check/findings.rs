//! Finds the likely mistakes that all replicas make alike: in timers, and in commands that are never accepted.
//!
//! Invariant: a finding fails the test only if the user has asked for a [strict](super::Check::strict) check.

use std::fmt::Debug;
use std::mem::{Discriminant, discriminant};

use serde::de::DeserializeOwned;

use super::case::Log;
use super::rules::Observation;
use super::{CheckFailure, Rule};
use crate::delivery::TimerProblem;
use crate::ledger::Request;
use crate::machine::codec;

/// What is being tried.
#[derive(PartialEq)]
enum Attempt<K> {
    Command(K),
    OnDeadline,
    NextDeadline,
    /// A call of the timer that has changed nothing. Later calls do not make up for it.
    TimerWithoutEffect,
}

/// Each attempt that was seen, with its shortest failure. The failure is `None` once the attempt has succeeded.
pub(super) struct Findings<C>(Vec<(Attempt<Discriminant<C>>, Option<CheckFailure>)>);

impl<C: DeserializeOwned + Debug> Findings<C> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds the results of the list with this seed.
    pub(super) fn add<V>(&mut self, seed: u64, log: &Log, trace: &[Observation<V>]) {
        for (position, (entry, seen)) in log.entries.iter().zip(trace).enumerate() {
            let mut record = |attempt, failure: Option<(Rule, String)>| {
                let known = self.0.iter().position(|(known, _)| *known == attempt);
                if failure.is_some()
                    && let Some(at) = known
                {
                    match &self.0[at] {
                        // The attempt has succeeded before.
                        (_, None) => return,
                        (_, Some(earlier)) if earlier.steps.len() <= position => return,
                        _ => {}
                    }
                }

                let failure = failure.map(|(rule, details)| CheckFailure {
                    rule,
                    details,
                    steps: log.describe_through::<C>(position + 1),
                    seed,
                });
                match known {
                    Some(at) => self.0[at].1 = failure,
                    None => self.0.push((attempt, failure)),
                }
            };
            let always = |problem: &TimerProblem| {
                Some((
                    Rule::TimerWorks,
                    format!("it has never succeeded: {problem}"),
                ))
            };

            match &seen.timer_problem {
                Some(problem @ TimerProblem::Refused(_)) if seen.has_timer_fired => {
                    record(Attempt::OnDeadline, always(problem));
                }
                Some(TimerProblem::StaysDue) if seen.has_timer_fired && !seen.has_view_changed => {
                    let details = "`on_deadline` has changed neither the view nor the deadline, so it is called again \
                                   every second";
                    record(
                        Attempt::TimerWithoutEffect,
                        Some((Rule::TimerWorks, details.into())),
                    );
                }
                _ if seen.has_timer_fired => record(Attempt::OnDeadline, None),
                _ => {}
            }

            let Some(response) = &seen.response else {
                continue;
            };
            let Ok((_, Request::Plain { command })) = Request::decode_borrowed(&entry.data) else {
                continue;
            };

            match &seen.timer_problem {
                _ if response.is_err() => {}
                Some(problem @ TimerProblem::NoDeadline(_)) => {
                    record(Attempt::NextDeadline, always(problem))
                }
                _ if seen.deadline_ms.is_some() => record(Attempt::NextDeadline, None),
                _ => {}
            }

            if let Ok(command) = codec::decode::<C>(command) {
                let refusal = response.as_ref().err().map(|reason| {
                    let details = format!("every command like {command:?} was refused: {reason}");
                    (Rule::CommandIsAccepted, details)
                });
                record(Attempt::Command(discriminant(&command)), refusal);
            }
        }
    }

    pub(super) fn into_failures(self) -> impl Iterator<Item = CheckFailure> {
        self.0.into_iter().filter_map(|(_, failure)| failure)
    }
}
