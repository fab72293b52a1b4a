//! Messages that no correct node would send, arriving over a member's connection.

use anyhow::{Result, ensure};

use super::cases::{Case, Input, LeaderState};
use super::forge::{Body, encode, kind, read_frame, read_to_eof, send};
use super::impostor::Impostor;

/// The invalid inputs that are sent over a member's connection, in the order in which they are sent.
pub(crate) const FAULTY_MEMBER_CASES: &[Case] = &[
    // These cases have terms and indexes near 2^64, or near the protocol's limit of 2^63.
    frame_case("a heartbeat of term 2^64 - 1", "number", |_| {
        heartbeat_frame(u64::MAX, 1, 1)
    }),
    frame_case("entries after index 2^64 - 1", "number", |state| {
        append(state.term, (1, u64::MAX), 1, &[])
    }),
    frame_case("an acknowledgement of index 2^63", "number", |state| {
        append_accepted(state.term, 1 << 63)
    }),
    frame_case("entries that end beyond index 2^63", "number", |state| {
        append(state.term + 1, (1, (1 << 63) - 1), 1, &[(1, 1, b"x")])
    }),
    message_case("a term of 2^63 - 1", "term_beyond", |_| {
        heartbeat_frame(i64::MAX as u64, 1, 0)
    }),
    message_case("a vote in term 2^62", "term_beyond", |_| {
        vote_response(1 << 62)
    }),
    message_case("an answer in term 2^62", "term_beyond", |_| {
        heartbeat_response(1 << 62, 0)
    }),
    message_case("a candidate of term 2^62", "term_beyond", |state| {
        request_vote(1 << 62, (state.term, 1))
    }),
    message_case(
        "an acknowledgement of index 2^62",
        "acknowledged",
        |state| append_accepted(state.term, 1 << 62),
    ),
    message_case("an answer to round 2^62", "round", |state| {
        heartbeat_response(state.term, 1 << 62)
    }),
    // These cases have a commit index beyond the end of the log.
    message_case("a commit index beyond the log", "commit", |state| {
        heartbeat_frame(state.term + 1, 1 << 40, 1)
    }),
    message_case("a second leader's bad commit", "another_leads", |state| {
        append(state.term, (0, 0), state.commit + (1 << 20), &[])
    }),
    message_case("a second leader's heartbeat", "another_leads", |state| {
        heartbeat_frame(state.term, 1, 1)
    }),
    // These cases contain invalid log entries.
    frame_case("two million empty entries", "too_long", |state| {
        empty_entries_frame(state, 2_000_000)
    }),
    frame_case("as many empty entries as fit a frame", "body", |state| {
        empty_entries_frame(state, 100_000)
    }),
    frame_case("a claim of a million entries", "body", |state| {
        let body = Body::array(5).uints(&[state.term + 1, state.term, state.commit, 1]);
        body.list(1_000_000).to_frame(kind::APPEND_ENTRIES)
    }),
    frame_case("entries of decreasing terms", "entry_term", |state| {
        let entries = [(state.term + 1, 1, &b"x"[..]), (state.term, 1, b"x")];
        append(state.term + 1, (state.term, state.commit), 1, &entries)
    }),
    frame_case("an entry of unknown kind", "entry_kind", |state| {
        append(
            state.term + 1,
            (state.term, state.commit),
            1,
            &[(state.term, 200, b"x")],
        )
    }),
    message_case(
        "a configuration of ten thousand nodes",
        "configuration",
        |state| {
            let nodes = encode_configuration(10_000);
            append(
                state.term + 1,
                (state.term, state.commit),
                1,
                &[(state.term, CONFIGURATION_ENTRY_KIND, &nodes)],
            )
        },
    ),
    message_case(
        "a candidate with entries of its own term",
        "candidate",
        |state| request_vote(state.term + 1, (state.term + 1, 1 << 40)),
    ),
    message_case(
        "a candidate with an index and no term",
        "position",
        |state| request_vote(state.term + 1, (0, 1 << 40)),
    ),
    // These cases try to pose as another sender. Frames have no sender field, so such frames are malformed.
    frame_case("a sender's name in a message", "body", |state| {
        Body::array(4)
            .uints(&[state.term, 1, 1, state.leader_id])
            .to_frame(kind::HEARTBEAT)
    }),
    Case::new(
        "another node's introduction",
        "frame",
        "out_of_place",
        Input::Custom(send_second_hello),
    ),
    // These cases are frames with an invalid encoding.
    frame_case("a value nested 1000 deep", "body", |_| {
        Body::default()
            .push_nested_arrays(1000)
            .to_frame(kind::HEARTBEAT)
    }),
    frame_case("answers nested 1000 deep", "body", |_| {
        Body::array(1)
            .push_nested_arrays(1000)
            .to_frame(kind::ANSWERS)
    }),
    frame_case("a false length", "too_long", |_| {
        encode(1, kind::HEARTBEAT, u32::MAX, &[0; 64])
    }),
    frame_case("a wrong checksum", "checksum", |state| {
        let mut bytes = heartbeat_frame(state.term, 1, 1);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        bytes
    }),
    frame_case("an old protocol version", "version", |state| {
        let body = Body::array(3).uints(&[state.term, 1, 1]);
        encode(0, kind::HEARTBEAT, body.0.len() as u32, &body.0)
    }),
    frame_case("zero length", "body", |_| {
        encode(1, kind::HEARTBEAT, 0, &[])
    }),
    Case::new(
        "a false claim that the receiver's disk is lost",
        "refusal",
        "lost_acknowledged",
        Input::Custom(send_false_data_loss_report),
    ),
    // These cases send invalid snapshot offers or chunks.
    offer_case("a snapshot of an absurd size", "too_large", |state| {
        offer(
            state.term + 1,
            (state.term, state.commit + 1000),
            1 << 60,
            3,
        )
    }),
    offer_case("a snapshot of ten thousand nodes", "malformed", |state| {
        offer(
            state.term + 1,
            (state.term, state.commit + 1000),
            100,
            10_000,
        )
    }),
    offer_case("a snapshot of index 2^64 - 1", "malformed", |state| {
        offer(state.term + 1, (state.term, u64::MAX), 100, 3)
    }),
    offer_case("a snapshot of term 2^62", "failed", |state| {
        offer(1 << 62, (state.term, state.commit + 1000), 100, 3)
    }),
    offer_case("a snapshot from a non-leader", "failed", |state| {
        offer(state.term, (state.term, state.commit + 100_000), 100, 3)
    }),
    offer_case("the receiver's own snapshot", "failed", |state| {
        offer(
            state.term + 1,
            (state.term, state.snapshot_index.max(1)),
            100,
            3,
        )
    }),
    Case::new(
        "an invalid snapshot",
        "snapshot",
        "failed",
        Input::Custom(|impostor, state, node| send_chunk(impostor, state, node, false)),
    ),
    Case::new(
        "a snapshot with a wrong digest",
        "snapshot",
        "malformed",
        Input::Custom(|impostor, state, node| send_chunk(impostor, state, node, true)),
    ),
];

/// The number that encodes the entry kind `Configuration` in a frame.
const CONFIGURATION_ENTRY_KIND: u64 = 3;

const fn frame_case(
    name: &'static str,
    reason: &'static str,
    bytes: fn(&LeaderState) -> Vec<u8>,
) -> Case {
    Case::new(name, "frame", reason, Input::Frame(bytes))
}

const fn message_case(
    name: &'static str,
    reason: &'static str,
    bytes: fn(&LeaderState) -> Vec<u8>,
) -> Case {
    Case::new(name, "message", reason, Input::Message(bytes))
}

const fn offer_case(
    name: &'static str,
    reason: &'static str,
    bytes: fn(&LeaderState) -> Vec<u8>,
) -> Case {
    Case::new(name, "snapshot", reason, Input::SnapshotOffer(bytes))
}

fn heartbeat_frame(term: u64, commit: u64, round: u64) -> Vec<u8> {
    Body::array(3)
        .uints(&[term, commit, round])
        .to_frame(kind::HEARTBEAT)
}

fn heartbeat_response(term: u64, round: u64) -> Vec<u8> {
    Body::array(2)
        .uints(&[term, round])
        .to_frame(kind::HEARTBEAT_RESPONSE)
}

fn vote_response(term: u64) -> Vec<u8> {
    Body::array(2)
        .push_uint(term)
        .push_bool(false)
        .to_frame(kind::VOTE_RESPONSE)
}

fn request_vote(term: u64, (last_term, last_index): (u64, u64)) -> Vec<u8> {
    let body = Body::array(4).uints(&[term, last_term, last_index]);
    body.push_bool(true).to_frame(kind::REQUEST_VOTE)
}

fn append_accepted(term: u64, matched: u64) -> Vec<u8> {
    Body::array(2)
        .uints(&[term, matched])
        .to_frame(kind::APPEND_ACCEPTED)
}

fn append(term: u64, prev: (u64, u64), commit: u64, entries: &[(u64, u64, &[u8])]) -> Vec<u8> {
    let mut body = Body::array(5).uints(&[term, prev.0, prev.1, commit]);
    body = body.list(entries.len() as u32);
    for (term, kind, data) in entries {
        // Use the shortest encoding, so that as many entries as possible fit into a frame.
        body.0.extend([0x93, *term as u8 & 0x7f]);
        match kind {
            0..0x80 => body.0.push(*kind as u8),
            _ => body = body.push_uint(*kind),
        }
        match data.len() {
            len @ 0..0x100 => body.0.extend([0xc4, len as u8]),
            _ => {
                body = body.push_bytes(data);
                continue;
            }
        }
        body.0.extend(*data);
    }
    body.to_frame(kind::APPEND_ENTRIES)
}

fn empty_entries_frame(state: &LeaderState, count: usize) -> Vec<u8> {
    let entries = vec![(state.term, 1, &b""[..]); count];
    append(state.term + 1, (state.term, state.commit), 1, &entries)
}

/// Encodes a configuration with the voters 1 to `voters`.
fn encode_configuration(voters: u64) -> Vec<u8> {
    let mut bytes = vec![1, 0];
    bytes.extend((voters as u16).to_be_bytes());
    bytes.extend((1..=voters).flat_map(u64::to_be_bytes));
    bytes.extend([0; 10]);
    bytes
}

fn send_second_hello(impostor: &Impostor<'_>, state: &LeaderState, node: u64) -> Result<()> {
    let mut stream = impostor.connect_and_handshake(node, kind::HELLO)?;
    let mut hello = impostor.build_handshake(node);
    hello.from = state.leader_id;
    send(&mut stream, &hello.to_frame(kind::HELLO));
    read_to_eof(&mut stream).map(drop)
}

/// Sends a refusal that falsely claims that `node` has lost acknowledged entries. It quotes that node's own handshake.
fn send_false_data_loss_report(
    impostor: &Impostor<'_>,
    state: &LeaderState,
    node: u64,
) -> Result<()> {
    let mut stream = impostor.connect_and_handshake(node, kind::HELLO)?;
    let [term, last_term, last_index] = impostor.handshake_from(node).durable_position;
    let numbers = [node, state.term, state.commit, term, last_term, last_index];
    let details = Body::array(6).uints(&numbers);
    let refusal = Body::array(3)
        .push_uint(13)
        .push_str("your disk has lost")
        .push_bytes(&details.0);
    send(&mut stream, &refusal.to_frame(kind::REFUSE));
    read_to_eof(&mut stream).map(drop)
}

fn offer(term: u64, last: (u64, u64), bytes: u64, voters: u64) -> Vec<u8> {
    let body = Body::array(7)
        .uints(&[term, last.0, last.1])
        .push_bytes(&encode_configuration(voters))
        .push_bytes(&term.to_be_bytes().repeat(2))
        .uints(&[bytes, 1 << 10]);
    body.to_frame(kind::SNAPSHOT_OFFER)
}

/// Sends a plausible snapshot offer and then a chunk of garbage. With `is_damaged`, the chunk's checksum is wrong too.
fn send_chunk(
    impostor: &Impostor<'_>,
    state: &LeaderState,
    node: u64,
    is_damaged: bool,
) -> Result<()> {
    let mut stream = impostor.connect_and_handshake(node, kind::SNAPSHOT_HELLO)?;
    let last = (state.term, state.commit + (1 << 30));
    send(&mut stream, &offer(state.term + 1, last, 100, 3));
    let (answer, _) = read_frame(&mut stream)?;
    ensure!(
        answer == kind::SNAPSHOT_WANTED,
        "an offer was answered with {answer}"
    );
    let mut bad_chunk = Body::array(2)
        .push_uint(0)
        .push_bytes(&[1; 100])
        .to_frame(kind::SNAPSHOT_CHUNK);
    if is_damaged {
        let last = bad_chunk.len() - 1;
        bad_chunk[last] ^= 1;
    }
    send(&mut stream, &bad_chunk);
    read_to_eof(&mut stream).map(drop)
}
