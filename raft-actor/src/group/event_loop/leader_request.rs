//! Turns the application's messages into requests to the leader.

use std::time::Duration;

use actix::Message;

use super::event::Event;
use crate::MembershipError;
use crate::group::membership::requests::{Op, Requester, Response};
use crate::members::{ChangeMembership, GetMembers, TransferLeadership};
use crate::message::change::DEFAULT_TIMEOUT;
use crate::message::reply::Reply;

/// A message that the leader answers.
pub(crate) trait LeaderRequest: Message {
    /// Returns the event that makes a node send this request to its leader, and pass the response to `reply`.
    fn into_event(self, reply: Reply<Self::Result>) -> Event;
}

/// Implements [`LeaderRequest`] for each row. Each row names a message, the variant of [`Response`] that
/// contains the response, and a function that returns the message's [`Op`] and timeout.
macro_rules! leader_requests {
    ($($message:ty => $done:path, $request:expr;)*) => {$(
        impl LeaderRequest for $message {
            fn into_event(self, reply: Reply<Self::Result>) -> Event {
                let request: fn(Self) -> (Op, Duration) = $request;
                let (op, timeout) = request(self);
                let answer = |result| match result {
                    Ok($done(response)) => reply.send(Ok(response)),
                    Ok(_) => reply.send(Err(MembershipError::Malformed)),
                    Err(error) => reply.send(Err(error)),
                };
                Event::LeaderRequest(op, timeout, Requester::Caller(Box::new(answer)))
            }
        }
    )*};
}

leader_requests! {
    ChangeMembership => Response::Changed,
        |Self { steps, forced, timeout }| (Op::Change { steps, forced }, timeout.unwrap_or(DEFAULT_TIMEOUT));
    TransferLeadership => Response::Transferred, |Self { to }| (Op::Transfer { target: to }, DEFAULT_TIMEOUT);
    GetMembers => Response::Members, |_| (Op::GetMembers, DEFAULT_TIMEOUT);
}
