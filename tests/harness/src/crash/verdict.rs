//! Compares a folder's actual contents with the expected ones.
//!
//! Invariant: every folder is either intact, refused with a helpful message, or counted as a fault. A helpful message
//! names the folder, the reason and what to do.

use std::fmt;
use std::path::Path;

use crate::crash::check::OpenResult;
use crate::crash::model::StoreContents;
use crate::crash::watch::Expected;

/// A way in which a store violated its guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// An acknowledged entry is missing.
    LostAckedEntry,
    /// An acknowledged term or vote is missing.
    LostVote,
    /// Data other than log entries, the term and the vote is missing, or data is present that was never written.
    WrongContents,
    /// The store refused to open a folder, but its error message omits the folder, the reason, or what to do.
    UnhelpfulRefusal,
    /// The store refused to open a folder although no data was lost.
    WronglyRefused,
    /// The process panicked, was killed or hung.
    ProcessDied,
}

/// The result of comparing a folder with its expected contents.
#[derive(Clone, Debug)]
pub enum Finding {
    /// All acknowledged data is present.
    Intact {
        /// How often the folder has been opened.
        start_count: u64,
        /// The contents that were read from the folder.
        contents: StoreContents,
    },
    /// The store refused to open the folder, with this helpful error message.
    Refused(String),
    /// The store violated a guarantee; the text has the details.
    Faulty(Fault, String),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Intact { contents, .. } => {
                write!(f, "intact, with {} entries", contents.last_index())
            }
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Faulty(fault, why) => write!(f, "{fault:?}: {why}"),
        }
    }
}

/// An error message counts as giving advice if it contains one of these words.
const ADVICE_WORDS: [&str; 6] = ["move", "use ", "stop ", "free ", "give ", "check the disk"];

/// Compares the result of opening `dir` with its expected contents.
#[must_use]
pub fn evaluate(found: OpenResult, expected: &Expected, dir: &Path) -> Finding {
    match found {
        OpenResult::Died(how) => Finding::Faulty(Fault::ProcessDied, how),
        OpenResult::Wrong(what) => Finding::Faulty(Fault::WrongContents, what),
        OpenResult::Refused(why) => check_error_message(why, dir, true),
        OpenResult::Unreadable(why) => check_error_message(why, dir, false),
        OpenResult::Opened { starts, state } => match find_data_loss(&state, expected, starts) {
            None => Finding::Intact {
                start_count: starts,
                contents: state,
            },
            Some((fault, why)) => Finding::Faulty(fault, why),
        },
    }
}

/// Checks that the error `why` is a single line that names the folder or a file in it.
fn check_error_message(why: String, dir: &Path, needs_advice: bool) -> Finding {
    let named = why.contains(&*dir.to_string_lossy());
    let advised = !needs_advice || ADVICE_WORDS.iter().any(|word| why.contains(word));
    let raw = why.contains("panicked") || why.contains("backtrace") || why.lines().count() > 1;
    if named && advised && !raw {
        return Finding::Refused(why);
    }
    let lacking = match (named, advised) {
        (false, _) => "names neither folder nor file",
        (_, false) => "does not say what to do",
        _ => "is not a one-line message",
    };
    Finding::Faulty(Fault::UnhelpfulRefusal, format!("{lacking}: {why}"))
}

/// Returns the fault if `state` is neither the acknowledged state nor the state after the step in progress.
fn find_data_loss(
    state: &StoreContents,
    expected: &Expected,
    starts: u64,
) -> Option<(Fault, String)> {
    let Expected { acked, pending, .. } = expected;
    if starts <= expected.start_count {
        let why = format!(
            "start counter {starts} is not above {}",
            expected.start_count
        );
        return Some((Fault::WrongContents, why));
    }
    if state == acked || pending.as_ref() == Some(state) {
        return None;
    }

    let votes = |state: &StoreContents| (state.term, state.vote);
    let voted = pending.as_ref().map(votes);
    if votes(state) != votes(acked) && Some(votes(state)) != voted {
        let why = format!(
            "term and vote {:?}, acknowledged {:?}, in progress {voted:?}",
            votes(state),
            votes(acked)
        );
        return Some((Fault::LostVote, why));
    }

    let in_progress = pending.as_ref().map(|state| &state.runs);
    let fault = if state.runs != acked.runs && Some(&state.runs) != in_progress {
        Fault::LostAckedEntry
    } else {
        Fault::WrongContents
    };
    let mut why = describe_differences(state, acked);
    if let Some(pending) = pending {
        why = format!(
            "{why}; compared with the step in progress: {}",
            describe_differences(state, pending)
        );
    }
    Some((fault, why))
}

/// Lists the fields in which `found` differs from `wanted`.
fn describe_differences(found: &StoreContents, wanted: &StoreContents) -> String {
    let mut all = Vec::new();
    let mut differ = |name: &str, found: &dyn fmt::Debug, wanted: &dyn fmt::Debug| {
        let found = format!("{found:?}");
        let wanted = format!("{wanted:?}");
        if found != wanted {
            all.push(format!("{name} is {found} instead of {wanted}"));
        }
    };
    differ("term", &found.term, &wanted.term);
    differ("vote", &found.vote, &wanted.vote);
    differ("snapshot", &found.snapshot, &wanted.snapshot);
    differ("start", &found.start, &wanted.start);
    differ("last", &found.last_index(), &wanted.last_index());
    differ("log", &found.runs, &wanted.runs);
    differ("members", &found.members, &wanted.members);
    differ("cluster", &found.cluster, &wanted.cluster);
    differ("cursors", &found.cursors, &wanted.cursors);
    all.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash::model::Step;

    fn example_expectation() -> Expected {
        let step = |hard_state, append| Step::Write {
            hard_state,
            cut: None,
            append,
        };
        let acked = StoreContents::default().after_applying(&step(Some((2, Some(1))), 9));
        Expected {
            pending: Some(acked.after_applying(&step(Some((3, None)), 1))),
            acked,
            start_count: 4,
            ..Expected::default()
        }
    }

    fn fault(state: StoreContents, starts: u64) -> Option<Fault> {
        match evaluate(
            OpenResult::Opened { starts, state },
            &example_expectation(),
            Path::new("/d"),
        ) {
            Finding::Faulty(fault, _) => Some(fault),
            Finding::Intact { .. } | Finding::Refused(_) => None,
        }
    }

    #[test]
    fn only_the_states_before_and_after_the_pending_step_are_intact() {
        let Expected { acked, pending, .. } = example_expectation();
        assert_eq!(fault(acked.clone(), 5), None);
        assert_eq!(fault(pending.clone().unwrap_or_default(), 5), None);
        assert_eq!(fault(acked.clone(), 4), Some(Fault::WrongContents));
        let mut state = acked.clone();
        state.runs[0].last = 8;
        assert_eq!(fault(state, 5), Some(Fault::LostAckedEntry));
        let mut state = acked.clone();
        state.vote = None;
        assert_eq!(fault(state, 5), Some(Fault::LostVote));
        let mut state = acked;
        state.cluster = Some(3);
        assert_eq!(fault(state, 5), Some(Fault::WrongContents));
    }

    #[test]
    fn a_refusal_must_name_the_folder_and_give_advice() {
        let verdict = |why: &str| {
            evaluate(
                OpenResult::Refused(why.to_owned()),
                &example_expectation(),
                Path::new("/d"),
            )
        };
        assert!(matches!(
            verdict("/d/mark is damaged: use the newest copy"),
            Finding::Refused(_)
        ));
        for bad in [
            "the mark is damaged: use the newest copy",
            "/d/mark is damaged",
        ] {
            assert!(matches!(
                verdict(bad),
                Finding::Faulty(Fault::UnhelpfulRefusal, _)
            ));
        }
    }
}
