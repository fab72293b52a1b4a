//! Clients that continue after an interruption.

use anyhow::Result;
use processes::Signal;
use serde_json::{Value, json};
use test_support::{http, wait_until};

use crate::client::{Client, Socket};
use crate::cluster::Chat;

#[test]
fn a_client_resumes_on_any_node_after_a_kill_and_compaction() -> Result<()> {
    let flags = "--snapshot-every-entries 10 --snapshot-margin-entries 0 --keep-log 0s";
    let mut chat = Chat::start(3, flags)?;
    let mut writer = Client::new("ann", &chat.web_ports[2..]);
    let mut moving = Client::new("bob", &chat.web_ports);
    let mut staying = Client::new("eve", &chat.web_ports[..1]);

    writer.write()?;
    moving.read_to(1)?;
    staying.read_to(1)?;
    chat.stop(0, Signal::KILL)?;

    writer.write()?;
    let missed_index = chat.report(2)?["node"]["last"].as_u64().unwrap();
    wait_until("compaction", || {
        writer.write().unwrap();
        [1, 2].into_iter().all(|node| {
            let report = chat.report(node).unwrap();
            report["node"]["first"].as_u64().unwrap() > missed_index + 30
        })
    });
    chat.restart(0)?;

    for mut reader in [moving, staying] {
        reader.read_to(writer.acknowledged.len() as u64)?;
        assert_eq!(reader.received, writer.acknowledged);
    }
    assert_eq!(chat.claim(0, "ann", "another key")?.status, 422);
    Ok(())
}

#[test]
fn a_client_starts_again_after_a_reset_of_the_cluster() -> Result<()> {
    let mut chat = Chat::start(1, "")?;
    let mut reader = Client::new("reader", &chat.web_ports);

    // The second chat is shorter than the reader's bookmark, and the third chat is longer.
    for count in [3, 1, 5] {
        let mut writer = Client::new(&format!("writer{count}"), &chat.web_ports);
        for _ in 0..count {
            writer.write()?;
        }

        reader.read_to(count)?;
        assert_eq!(reader.received, writer.acknowledged);

        reader.disconnect();
        chat.reset()?;
    }
    Ok(())
}

#[test]
fn a_bookmark_outside_the_stored_lines_continues_at_the_oldest_line() -> Result<()> {
    let chat = Chat::start(1, "")?;
    for batch in 0..11 {
        let commands: Vec<Value> = (batch * 100..(batch + 1) * 100)
            .map(|id| json!({ "name": "ann", "key_hash": "", "draft": { "id": id, "text": "hi" } }))
            .map(|command| json!({ "command": command }))
            .collect();
        let body = json!({ "commands": commands }).to_string();
        http::call(chat.cluster[0].http_port, "POST /v1/batches", &body)?;
    }

    let port = chat.web_ports[0];
    let first_event = Socket::open(port, "")?.next_event()?;
    let id = first_event["from"]["cluster"].as_str().unwrap();

    for (after, from) in [(5, 5), (u64::MAX, 0)] {
        let event = Socket::open(port, &format!("cluster={id}&after={after}"))?.next_event()?;
        assert_eq!(event["from"]["after"], from);
        assert_eq!(event["lines"][0]["number"], 101);
        assert_eq!(event["lines"].as_array().unwrap().len(), 20);
    }
    Ok(())
}
