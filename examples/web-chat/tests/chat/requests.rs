//! Names, drafts, limits and errors.

use anyhow::Result;
use test_support::{http, wait_until};
use tungstenite::Message;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use crate::client::{Client, Socket, draft};
use crate::cluster::Chat;

#[test]
fn one_client_gets_a_name_and_only_that_client_can_use_it() -> Result<()> {
    let chat = &Chat::start(3, "")?;
    let keys = ["secret0", "secret1", "secret2"];

    let statuses = std::thread::scope(|scope| {
        [0, 1, 2]
            .map(|node| scope.spawn(move || chat.claim(node, "ann", keys[node])))
            .map(|thread| thread.join().unwrap().unwrap().status)
    });
    let mut sorted = statuses;
    sorted.sort_unstable();
    assert_eq!(sorted, [204, 422, 422]);

    let mut socket = Socket::open(chat.web_ports[0], "")?;
    for (key, status) in keys.into_iter().zip(statuses) {
        let answer = socket.exchange(draft("ann", key, 1, "hello"))?;
        if status == 204 {
            assert_eq!(answer["number"], 1);
        } else {
            assert_eq!(answer["problem"]["reason"], "this name is taken");
        }
    }

    let log = http::get(chat.cluster[0].http_port, "/v1/log?after=start")?;
    assert!(log.contains("key_hash") && !log.contains("secret"), "{log}");
    Ok(())
}

#[test]
fn a_repeated_draft_is_added_once() -> Result<()> {
    let chat = Chat::start(1, "")?;

    for (name, id, number) in [("ann", 7, 1), ("bob", 7, 2), ("ann", 7, 1), ("ann", 8, 3)] {
        let mut socket = Socket::open(chat.web_ports[0], "")?;
        let answer = socket.exchange(draft(name, "key", id, "hello"))?;
        assert_eq!(answer["number"], number);
    }
    Ok(())
}

#[test]
fn a_client_that_writes_and_disconnects_loses_no_line() -> Result<()> {
    let chat = Chat::start(1, "")?;
    let mut reader = Client::new("reader", &chat.web_ports);

    for round in 0..10 {
        let mut socket = Socket::open(chat.web_ports[0], "")?;
        socket.next_event()?;
        for id in round * 10..(round + 1) * 10 {
            socket.0.write(draft("ann", "key", id, &id.to_string()))?;
        }
        if round % 2 == 0 {
            socket.0.close(None)?;
        }
        socket.0.flush()?;

        // Dropping a socket with unread events would reset it, and a reset can discard what the server has not read yet.
        socket.0.get_ref().shutdown(std::net::Shutdown::Write)?;
        reader.read_to((round + 1) * 10)?;
    }

    let texts: Vec<_> = reader.received.into_iter().map(|line| line.text).collect();
    let expected: Vec<_> = (0..100).map(|id| id.to_string()).collect();
    assert_eq!(texts, expected);
    Ok(())
}

#[test]
fn invalid_requests_receive_a_status() -> Result<()> {
    let chat = Chat::start(1, "")?;

    for name in ["", "Ann", "ann ", "<b>", "\u{430}nn", &"a".repeat(21)] {
        let response = chat.claim(0, name, "key")?;
        assert_eq!(response.status, 422, "{name}");
        assert!(response.head.contains("application/problem+json"));
        assert_eq!(response.json()?["code"], "refused");
    }
    assert_eq!(chat.claim(0, &"a".repeat(20), "key")?.status, 204);
    assert_eq!(chat.claim(0, "ann", &"k".repeat(9_000))?.status, 413);

    let headers = ["Content-Type: application/json"];
    for line in ["POST /names", "GET /socket", "GET /socket?after=-1"] {
        let response = http::send(chat.web_ports[0], line, &headers, "")?;
        assert_eq!(response.status, 400, "{line}");
    }
    Ok(())
}

#[test]
fn lines_and_messages_have_limits() -> Result<()> {
    let chat = Chat::start(1, "")?;
    let port = chat.web_ports[0];

    let mut socket = Socket::open(port, "")?;
    for (length, expected) in [(0, "refused"), (501, "refused"), (500, "accepted")] {
        let answer = socket.exchange(draft("ann", "key", 1, &"ü".repeat(length)))?;
        assert_eq!(answer["type"], expected);
    }

    let fragment =
        |kind| Message::Frame(Frame::message(vec![b' '; 5_000], OpCode::Data(kind), false));
    for messages in [
        vec![Message::text("not JSON")],
        vec![Message::Frame(Frame::message(
            vec![0xff],
            OpCode::Data(Data::Text),
            true,
        ))],
        vec![draft("ann", "key", 2, &"x".repeat(9_000))],
        vec![fragment(Data::Text), fragment(Data::Continue)],
    ] {
        let mut socket = Socket::open(port, "")?;
        for message in messages {
            socket.0.send(message)?;
        }
        assert_ne!(socket.wait_for_close()?, "");
    }
    Ok(())
}

#[test]
fn the_number_of_sockets_has_a_limit() -> Result<()> {
    let chat = Chat::start(1, "--max-sockets 1")?;
    let port = chat.web_ports[0];
    let first = Socket::open(port, "")?;

    let error = Socket::open(port, "").err().unwrap();
    assert!(error.to_string().contains("503"), "{error}");

    drop(first);
    wait_until("a free socket", || Socket::open(port, "").is_ok());
    Ok(())
}

#[test]
fn the_page_forbids_turning_text_into_markup() -> Result<()> {
    let chat = Chat::start(1, "")?;

    let page = http::send(chat.web_ports[0], "GET /", &[], "")?;
    assert!(page.head.contains("require-trusted-types-for 'script'"));
    Ok(())
}
