//! Tests what the screen says until the chat starts, for each way to start a node.

use raft_actor::NodeId;
use raft_actor::monitoring::Phase;

use super::app::App;
use super::cluster_tests::words;
use super::invocation::tests::invocation;
use super::startup::Startup;
use super::view_tests::{draw, send};
use crate::args::Start;
use crate::logs::Recent;

fn addresses(ports: std::ops::RangeInclusive<u16>) -> Vec<String> {
    ports.map(|port| format!("127.0.0.1:{port}")).collect()
}

/// Returns the interface of a node that has found no other node yet.
fn app(start: Start, line: &str) -> App {
    let mut startup = Startup::new(start, invocation(line, &[]));
    startup.set_listening([].into());
    App::new("ann".into(), startup, Recent::default())
}

fn listed_app(last_port: u16) -> App {
    let list = addresses(7001..=last_port);
    let line = format!(
        "demo-chat start {} --at 127.0.0.1:7001 --data data/a --name ann",
        list.join(",")
    );
    app(Start::Cluster(list), &line)
}

#[test]
fn a_listed_node_shows_the_commands_of_the_missing_nodes() {
    let mut app = listed_app(7003);
    assert_eq!(
        draw(&mut app, 80, 24)[..14],
        [
            " ann  waiting for 2 nodes",
            "",
            " Waiting for 127.0.0.1:7002 and 127.0.0.1:7003. A new chat starts when all its",
            " nodes run.",
            "",
            " Start 127.0.0.1:7002 in a new terminal:",
            r"demo-chat start 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 \",
            "--at 127.0.0.1:7002 --data data/b",
            "",
            " Start 127.0.0.1:7003 in a new terminal:",
            r"demo-chat start 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 \",
            "--at 127.0.0.1:7003 --data data/c",
            "",
            " Add --name NAME to choose a name. If a node has run before, use its earlier",
        ]
    );

    app.startup.set_listening(["127.0.0.1:7002".into()].into());
    let screen = words(&mut app, 80, 24);
    assert!(
        screen.starts_with("ann waiting for 1 node Waiting for 127.0.0.1:7003."),
        "{screen}"
    );
    assert!(!screen.contains("data/b"), "{screen}");
}

#[test]
fn a_small_screen_also_says_how_to_choose_a_name() {
    let screen = words(&mut listed_app(7003), 40, 12);
    assert!(screen.contains("data/b Add --name NAME"), "{screen}");
}

#[test]
fn a_command_is_complete_or_absent_at_every_size() {
    for last_port in 7002..=7005 {
        let mut app = listed_app(last_port);
        let count = usize::from(last_port - 7001);
        assert_eq!(words(&mut app, 80, 24).matches("--data").count(), count);

        send(&mut app, "hello");
        assert!(words(&mut app, 40, 12).contains("--data data/b"));

        for height in 0..24 {
            let screen = words(&mut app, 40, height);
            assert_eq!(
                screen.matches("demo-chat").count(),
                screen.matches("--data data/").count(),
                "{screen}"
            );
        }
    }
}

#[test]
fn the_list_can_be_a_setting() {
    let mut app = app(
        Start::Listed,
        "demo-chat node --cluster-start a:1,b:2 --at a:1 --data 1",
    );
    let screen = words(&mut app, 80, 24);
    assert!(
        screen.contains("demo-chat node --at b:2 --data 2 --cluster-start a:1,b:2"),
        "{screen}"
    );
}

#[test]
fn a_stalled_start_shows_the_last_line_of_the_log() {
    let mut app = listed_app(7002);
    std::io::Write::write_all(&mut app.logs, b"it has another list").unwrap();

    app.startup.set_listening(["127.0.0.1:7002".into()].into());
    assert!(!words(&mut app, 80, 24).contains("another list"));

    for _ in 0..10 {
        app.startup.set_listening(["127.0.0.1:7002".into()].into());
    }
    assert!(words(&mut app, 80, 24).contains("another list"));
}

#[test]
fn a_joining_node_says_how_it_becomes_a_member() {
    let line = "demo-chat join 127.0.0.1:7001 --at 127.0.0.1:7002 --data chat/2";
    let screen = words(&mut app(Start::Join(addresses(7001..=7001)), line), 80, 24);
    assert!(
        screen.contains("demo-chat lead --at 127.0.0.1:7001 --data chat/1"),
        "{screen}"
    );

    let line = "demo-chat join --at 127.0.0.1:7002 --data chat/2";
    let screen = words(&mut app(Start::Join(Vec::new()), line), 80, 24);
    assert!(screen.contains("/add 127.0.0.1:7002"), "{screen}");
}

#[test]
fn a_node_with_peers_shows_their_commands_unless_it_is_the_demo() {
    let refused = "cannot connect: Connection refused (os error 111)".to_owned();
    let mut forming = crate::status::example();
    forming.phase = Phase::Forming {
        waiting_for: vec![(NodeId(2), refused)],
    };
    forming.leader = None;

    let mut node = app(
        Start::Listed,
        "demo-chat node --id 1 --peers 1=a:1,2=b:2 --data 1",
    );
    node.set_status(forming.clone());
    let screen = words(&mut node, 80, 24);
    assert!(
        screen.contains("demo-chat node --id 2 --data 2 --peers 1=a:1,2=b:2"),
        "{screen}"
    );
    assert!(!screen.contains("os error"), "{screen}");

    let mut demo = app(Start::Listed, "demo-chat demo --data demo");
    demo.set_status(forming);
    let screen = words(&mut demo, 80, 24);
    assert!(!screen.contains("terminal"), "{screen}");
}
