//! Compares a folder's actual contents with the expected ones.
//!
//! Invariant: every folder is either intact, refused with a helpful message, or counted as a fault. A helpful message
//! names the folder, the reason and what to do.

use std::fmt;
use std::path::Path;

use crate::crash::check::OpenResult;
use crate::crash::model::Contents;
use crate::crash::watch::Expected;

/// A way in which a store violated its guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// An acknowledged entry is missing.
    LostAck,
    /// An acknowledged term or vote is missing.
    LostVote,
    /// Other data is missing, or data is present that was never written.
    SilentLoss,
    /// A folder was refused with a message that omits the folder, the reason, or what to do.
    UnhelpfulRefusal,
    /// A folder was refused although nothing was lost.
    WronglyRefused,
    /// The process panicked, was killed or hung.
    Died,
}

/// The result of comparing a folder with its expected contents.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// All acknowledged data is present.
    Intact {
        /// How often the folder has been opened.
        starts: u64,
        /// The contents that were read.
        state: Contents,
    },
    /// The folder was refused with a helpful message.
    Refused(String),
    /// The store violated a guarantee; the text has the details.
    Faulty(Fault, String),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Intact { state, .. } => write!(f, "intact, with {} entries", state.last()),
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Faulty(fault, why) => write!(f, "{fault:?}: {why}"),
        }
    }
}

/// An error message counts as giving advice if it contains one of these words.
const ADVICE: [&str; 6] = ["move", "use ", "stop ", "free ", "give ", "check the disk"];

/// Compares the result of opening `dir` with its expected contents.
#[must_use]
pub fn evaluate(found: OpenResult, expected: &Expected, dir: &Path) -> Verdict {
    match found {
        OpenResult::Died(how) => Verdict::Faulty(Fault::Died, how),
        OpenResult::Wrong(what) => Verdict::Faulty(Fault::SilentLoss, what),
        OpenResult::Refused(why) => check_refusal(why, dir),
        OpenResult::Opened { starts, state } => match find_loss(&state, expected, starts) {
            None => Verdict::Intact { starts, state },
            Some((fault, why)) => Verdict::Faulty(fault, why),
        },
    }
}

/// Checks that a refusal is one line that names the folder or a file in it, and says what to do.
fn check_refusal(why: String, dir: &Path) -> Verdict {
    let named = why.contains(&*dir.to_string_lossy());
    let advised = ADVICE.iter().any(|word| why.contains(word));
    let raw = why.contains("panicked") || why.contains("backtrace") || why.lines().count() > 1;
    if named && advised && !raw {
        return Verdict::Refused(why);
    }
    let lacking = match (named, advised) {
        (false, _) => "names neither folder nor file",
        (_, false) => "does not say what to do",
        _ => "is not a one-line message",
    };
    Verdict::Faulty(Fault::UnhelpfulRefusal, format!("{lacking}: {why}"))
}

/// Returns the fault if `state` is neither the acknowledged state nor the state after the step in progress.
fn find_loss(state: &Contents, expected: &Expected, starts: u64) -> Option<(Fault, String)> {
    let Expected { acked, pending, .. } = expected;
    if starts <= expected.starts {
        let why = format!("start counter {starts} is not above {}", expected.starts);
        return Some((Fault::SilentLoss, why));
    }
    if state == acked || pending.as_ref() == Some(state) {
        return None;
    }
    let votes = |state: &Contents| (state.term, state.vote);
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
        Fault::LostAck
    } else {
        Fault::SilentLoss
    };
    let mut why = differences(state, acked);
    if let Some(pending) = pending {
        why = format!(
            "{why}; compared with the step in progress: {}",
            differences(state, pending)
        );
    }
    Some((fault, why))
}

/// Lists the fields in which `found` differs from `wanted`.
fn differences(found: &Contents, wanted: &Contents) -> String {
    let mut all = Vec::new();
    let mut differ = |name: &str, found: &dyn fmt::Debug, wanted: &dyn fmt::Debug| {
        let (found, wanted) = (format!("{found:?}"), format!("{wanted:?}"));
        if found != wanted {
            all.push(format!("{name} is {found} instead of {wanted}"));
        }
    };
    differ("term", &found.term, &wanted.term);
    differ("vote", &found.vote, &wanted.vote);
    differ("snapshot", &found.snapshot, &wanted.snapshot);
    differ("start", &found.start, &wanted.start);
    differ("last", &found.last(), &wanted.last());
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

    fn expected() -> Expected {
        let step = |hard_state, append| Step::Write {
            hard_state,
            cut: None,
            append,
        };
        let acked = Contents::default().after(&step(Some((2, Some(1))), 9));
        Expected {
            pending: Some(acked.after(&step(Some((3, None)), 1))),
            acked,
            starts: 4,
            ..Expected::default()
        }
    }

    fn fault(state: Contents, starts: u64) -> Option<Fault> {
        match evaluate(
            OpenResult::Opened { starts, state },
            &expected(),
            Path::new("/d"),
        ) {
            Verdict::Faulty(fault, _) => Some(fault),
            Verdict::Intact { .. } | Verdict::Refused(_) => None,
        }
    }

    #[test]
    fn only_the_states_before_and_after_the_pending_step_are_intact() {
        let Expected { acked, pending, .. } = expected();
        assert_eq!(fault(acked.clone(), 5), None);
        assert_eq!(fault(pending.clone().unwrap_or_default(), 5), None);
        assert_eq!(fault(acked.clone(), 4), Some(Fault::SilentLoss));
        let mut state = acked.clone();
        state.runs[0].last = 8;
        assert_eq!(fault(state, 5), Some(Fault::LostAck));
        let mut state = acked.clone();
        state.vote = None;
        assert_eq!(fault(state, 5), Some(Fault::LostVote));
        let mut state = acked;
        state.cluster = Some(3);
        assert_eq!(fault(state, 5), Some(Fault::SilentLoss));
    }

    #[test]
    fn a_refusal_must_name_the_folder_and_give_advice() {
        let verdict = |why: &str| {
            evaluate(
                OpenResult::Refused(why.to_owned()),
                &expected(),
                Path::new("/d"),
            )
        };
        assert!(matches!(
            verdict("/d/mark is damaged: use the newest copy"),
            Verdict::Refused(_)
        ));
        for bad in [
            "the mark is damaged: use the newest copy",
            "/d/mark is damaged",
        ] {
            assert!(matches!(
                verdict(bad),
                Verdict::Faulty(Fault::UnhelpfulRefusal, _)
            ));
        }
    }
}
