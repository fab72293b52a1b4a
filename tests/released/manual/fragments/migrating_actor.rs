// The page shows only the body of `apply`.
use actix::{Addr, Handler, Message, dev::ToEnvelope};
use raft_actor::{ApplyError, EntryContext, block_on};

#[derive(Message)]
#[rtype(result = "Result<u64, ApplyError>")]
struct Record {
    at: EntryContext,
    page: String,
}

struct Forwarder<A: Handler<Record>>(Addr<A>);

impl<A: Handler<Record, Context: ToEnvelope<A, Record>>> Forwarder<A> {
    fn apply(&mut self, at: EntryContext, page: String) -> Result<u64, ApplyError> {
        block_on(self.0.send(Record { at, page })).map_err(ApplyError::fatal)?
    }
}
