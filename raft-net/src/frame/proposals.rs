//! `Forward` and `Answers`: the proposals that a follower forwards to the leader, and their outcomes.
//!
//! Both bodies are lists. A proposal is `[request, data]`, and an answer `[request, number of the outcome, its fields]`.
//!
//! Invariant: the number of an outcome, or of a reason why a proposal was not applied, never changes its meaning.

use super::field::{Field, Reader, body, write_array_len};
use super::{Answer, ForwardOutcome, Forwarded, NotApplied, REASON_LEN_MAX};
use crate::{DecodeError, EncodeError, FrameKind};

body!(Forwarded { request, data });

/// Implements [`Field`] for an enum that is encoded as the number of its variant, followed by the variant's fields.
macro_rules! variants {
    ($type:ident { $($number:literal $variant:ident { $($field:ident),* })* }) => {
        impl Field for $type {
            const LEN: usize = 1;

            fn element_count(&self) -> usize {
                match self {
                    $(Self::$variant { $($field),* } => 1 $(+ $field.element_count())*,)*
                }
            }

            fn check(&self, kind: FrameKind) -> Result<(), EncodeError> {
                match self {
                    $(Self::$variant { $($field),* } => { $($field.check(kind)?;)* })*
                }
                Ok(())
            }

            fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
                match self {
                    $(Self::$variant { $($field),* } => {
                        u8::put(&$number, body)?;
                        $($field.put(body)?;)*
                    })*
                }
                Ok(())
            }

            fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
                match u8::take(body)? {
                    $($number => Ok(Self::$variant { $($field: Field::take(body)?),* }),)*
                    number => Err(body.body_error(format_args!("unknown {} {number}", stringify!($type)))),
                }
            }
        }
    };
}

variants!(ForwardOutcome {
    0 Committed { index, term, response }
    1 NotLeader { leader }
    2 Busy {}
    3 TooLarge { max }
    4 Superseded {}
    5 Unknown {}
    6 Refused { index, term, reason }
    7 NotApplied { why }
});

variants!(NotApplied {
    0 AnswerForgotten { index, term }
    1 Cancelled { index, term }
    2 SessionExpired {}
    3 BeyondWindow {}
    4 Acknowledged {}
    5 TooManySessions {}
    6 Malformed {}
});

/// Fails if the receiver would reject the answer.
pub(super) fn check_answer(answer: &Answer) -> Result<(), EncodeError> {
    match invalid_reason_len(&answer.outcome) {
        Some(len) => Err(EncodeError::Reason { len }),
        None => answer.outcome.check(FrameKind::Answers),
    }
}

pub(super) fn encode_answer(answer: &Answer, body: &mut Vec<u8>) -> Result<(), EncodeError> {
    write_array_len(1 + answer.outcome.element_count(), body);
    answer.request.put(body)?;
    answer.outcome.put(body)
}

pub(super) fn decode_answer(body: &mut Reader<'_>) -> Result<Answer, DecodeError> {
    let found = body.read_array_len()?;
    let (request, outcome): (u64, ForwardOutcome) = Field::take(body)?;
    body.check_field_count(1 + outcome.element_count(), found)?;

    match invalid_reason_len(&outcome) {
        Some(len) => Err(DecodeError::Reason { len }),
        None => Ok(Answer { request, outcome }),
    }
}

/// Returns the length of the reason of a refused command, if that reason is too long or not UTF-8.
fn invalid_reason_len(outcome: &ForwardOutcome) -> Option<usize> {
    let ForwardOutcome::Refused { reason, .. } = outcome else {
        return None;
    };
    let is_invalid = reason.len() > REASON_LEN_MAX || str::from_utf8(reason).is_err();
    is_invalid.then_some(reason.len())
}
