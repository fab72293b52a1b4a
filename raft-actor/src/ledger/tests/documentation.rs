//! Compares the description of stored commands in `WIRE.md` of raft-net with the encoders.

use std::fmt::Write;

use raft_core::{AppendEntries, Message, OpenMessage};
use raft_net::{Frame, FrameEncoder, Limits};
use serde::Serialize;

use super::*;
use crate::machine::codec;

const WIRE_DOC: &str = include_str!("../../../fixtures/wire.md");

#[test]
fn the_documented_example_is_what_a_leader_sends() {
    #[derive(Serialize)]
    enum Command<'c> {
        Put { key: &'c str, value: &'c str },
    }
    let key = "colour";
    let value = "red";
    let request = Request::InSession {
        id: proposal_id(4, 1),
        lowest_pending: 1,
        command: codec::encode(&Command::Put { key, value }).unwrap(),
    };
    let mut envelope = Vec::new();
    request.encode_into(8095, &mut envelope);
    let entry = Entry::new(Term(1), LogIndex(5), EntryKind::Command, envelope.into());
    let frame = Frame::Raft(Message::Open(OpenMessage::AppendEntries(AppendEntries {
        term: Term(1),
        prev: LogId::new(Term(1), LogIndex(4)),
        entries: [entry].into(),
        commit: LogIndex(4),
    })));
    let frame = FrameEncoder::new(&Limits::default()).encode(&frame);
    let mut encoded = String::new();
    for byte in frame.unwrap().as_bytes() {
        write!(encoded, "{byte:02x}").unwrap();
    }

    // Each line of the example's code block begins with bytes, and continues with their meaning.
    let (_, section) = WIRE_DOC.split_once("### An example").unwrap();
    let lines = section.split("```").nth(1).unwrap().lines().skip(1);
    let documented: String = lines.filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(documented, encoded);
}
