//! Tests the rendering of the screen at terminal sizes from zero upwards.

use raft_actor::members::MemberRole;
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::{NodeFailure, NodeId, Term};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::app::{App, Overlay, OwnState};
use super::invocation::Invocation;
use super::startup::Startup;
use super::view;
use crate::args::Start;
use crate::chat::Message;
use crate::logs::Recent;
use crate::remote::Connection;
use crate::status;

pub(super) fn app() -> App {
    let mut app = App::new(
        "ada".into(),
        Startup::new(Start::Listed, Invocation::default()),
        Recent::default(),
    );
    let mut status = status::example();
    status.members[2].connected = true;
    app.status = Some(status);
    app
}

pub(super) fn say(app: &mut App, index: u64, from: &str, text: &str) {
    app.history.push(
        index,
        Term(3),
        &Message {
            from: from.into(),
            text: text.into(),
        },
    );
}

pub(super) fn send(app: &mut App, text: &str) {
    use crossterm::event::{Event, KeyCode, KeyEvent, KeyModifiers};
    app.on_event(&Event::Paste(text.into()));
    app.on_event(&Event::Key(KeyEvent::new(
        KeyCode::Enter,
        KeyModifiers::NONE,
    )));
}

pub(super) fn draw(app: &mut App, width: u16, height: u16) -> Vec<String> {
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
    view::draw(&mut buffer, app);

    let row = |y| {
        (0..width)
            .map(|x| buffer[(x, y)].symbol())
            .collect::<String>()
    };
    (0..height).map(|y| row(y).trim_end().to_owned()).collect()
}

#[test]
fn a_client_shows_its_connection_and_only_its_own_commands() {
    let mut app = App::new(
        "ada".into(),
        Startup::new(Start::Listed, Invocation::default()),
        Recent::default(),
    );
    app.connection = Some(Connection::Connected {
        url: "http://a:1".into(),
    });
    assert_eq!(draw(&mut app, 80, 24)[0], " ada  connected to http://a:1");
    app.connection = Some(Connection::Lost {
        reason: "gone\x1b[2J".into(),
    });
    app.overlay = Some(Overlay::Help);
    let rows = draw(&mut app, 80, 24);
    assert_eq!(
        rows[..2],
        [
            " ada  no connection to the cluster, trying again…",
            " gone\\x1b[2J"
        ]
    );
    let help = rows.concat();
    assert!(
        help.contains("/quit") && !help.contains("ID") && !help.contains("/leave"),
        "{help}"
    );
}

fn without_leader() -> NodeStatus {
    let mut status = status::example();
    status.leader = None;
    status
}

fn forming() -> NodeStatus {
    let mut status = without_leader();
    status.phase = Phase::Forming {
        waiting_for: vec![(NodeId(2), "it has other peers".into())],
    };
    status
}

#[test]
fn a_chat_reads_like_one() {
    let mut app = app();
    say(&mut app, 2, "ada", "hello");
    say(
        &mut app,
        13,
        "bob",
        "a longer text that must be broken into two rows, at least",
    );
    send(&mut app, "on its way");
    app.on_event(&crossterm::event::Event::Paste("typing".into()));

    assert_eq!(
        draw(&mut app, 60, 13),
        [
            " ada  follower of node 2  term 3  commit 41  applied 40",
            " ● node 1   ● node 2 ★   ● node 3",
            "",
            "",
            "",
            "",
            "   2  ada  hello",
            "  13  bob  a longer text that must be broken into two rows,",
            "           at least",
            "────────────────────────────────────────────────────────────",
            " … on its way  sending",
            " ada › typing",
            " enter sends · F1 help · ctrl-c quits · PgUp scrolls",
        ]
    );
}

#[test]
fn members_have_their_names_and_roles() {
    let mut app = app();
    app.status = Some(status::example());
    app.names.set(NodeId(1), "ada");
    app.names.set(NodeId(2), "bob");

    let rows = draw(&mut app, 80, 24);
    assert!(
        rows[0].starts_with(" ada  follower of bob (node 2)"),
        "{rows:?}"
    );
    assert_eq!(
        rows[1],
        " ● ada (node 1)   ● bob (node 2) ★   ○ node 3 offline"
    );
    assert_eq!(draw(&mut app, 40, 12)[1], " ●1 ada ●2 bob★ ○3");

    let status = app.status.as_mut().unwrap();
    status.configuration.voters.remove(&NodeId(1));
    status.members[0].role = Some(MemberRole::Learner);

    let rows = draw(&mut app, 80, 24);
    assert!(
        rows[0].starts_with(" ada  learner, led by bob (node 2)"),
        "{rows:?}"
    );
    assert!(rows[1].starts_with(" ● ada (node 1) learner "), "{rows:?}");
    assert_eq!(draw(&mut app, 40, 12)[1], " ●1 ada learner ●2 bob★ ○3");
}

#[test]
fn names_stay_text_and_leave_room_for_the_input() {
    let mut app = app();
    app.name = format!("\u{202e}{}", "名".repeat(31));
    app.names
        .set(NodeId(2), &format!("\x1b[2J\n{}", "x".repeat(1000)));
    app.input.insert("typing\u{202e}");

    let rows = draw(&mut app, 120, 24);
    let name = format!("\\x1b[2J\\n{} (node 2)", "x".repeat(27));
    assert!(rows[0].contains(&name), "{rows:?}");

    let screen = draw(&mut app, 40, 12).join("\n");
    assert!(screen.contains("› typing�"), "{screen}");
    assert!(screen.contains("follower of"), "{screen}");
    assert_eq!(screen.matches("\\u{202e}").count(), 2, "{screen}");
}

#[test]
fn a_small_terminal_keeps_what_matters() {
    let mut app = app();
    for index in 1..10 {
        say(&mut app, index, "ada", &format!("message number {index}"));
    }
    assert_eq!(
        draw(&mut app, 20, 6),
        [
            " ada  follower of n…",
            " ada  message number",
            "      8",
            " ada  message number",
            "      9",
            " ›",
        ]
        .map(str::to_owned)
    );
}

#[test]
fn who_is_waited_for_is_said() {
    let mut app = app();
    app.status = Some(forming());
    let screen = draw(&mut app, 80, 20).join("\n");
    assert!(screen.contains("waiting for 1 node"), "{screen}");
    assert!(screen.contains("Node 2: it has other peers."), "{screen}");
    app.status = Some(without_leader());
    let screen = draw(&mut app, 80, 20).join("\n");
    assert!(screen.contains("waiting for a leader"), "{screen}");
}

#[test]
fn news_below_are_announced() {
    let mut app = app();
    for index in 1..50 {
        say(&mut app, index, "ada", "x");
    }
    draw(&mut app, 80, 20);
    app.history.scroll_up(5, app.page.0, app.page.1);
    assert!(draw(&mut app, 80, 20).join("\n").contains("↓ more below"));
    say(&mut app, 50, "bob", "y");
    assert!(draw(&mut app, 80, 20).join("\n").contains("↓ 1 new below"));
    assert!(draw(&mut app, 30, 5).join("\n").contains("↓ 1 new below"));
}

#[test]
fn own_messages_say_what_became_of_them() {
    let mut app = app();
    for text in ["one", "two", "three"] {
        send(&mut app, text);
    }
    app.settle(1, OwnState::Failed("no leader".into()));
    app.settle(2, OwnState::Unknown("timed out".into()));
    let screen = draw(&mut app, 80, 20).join("\n");
    for expected in [
        "✗ one  not sent: no leader",
        "? two  possibly sent: timed out",
        "… three  sending",
    ] {
        assert!(screen.contains(expected), "{screen}");
    }
    for _ in 0..5 {
        send(&mut app, "more");
    }
    assert!(draw(&mut app, 80, 20).join("\n").contains("… and 5 more"));
}

#[test]
fn an_error_is_shown_to_its_end() {
    let mut app = app();
    app.notice = Some("failed /remove 2: there is no leader, because node 2 and node 3 are missing; start them again".into());
    let screen = draw(&mut app, 60, 20);
    assert_eq!(
        screen[18..],
        [
            " failed /remove 2: there is no leader, because node 2 and",
            " node 3 are missing; start them again",
        ]
    );
}

#[test]
fn long_errors_are_complete_or_say_that_they_are_not() {
    let long = |word: &str, count| format!("{}{word}.", format!("{word} ").repeat(count));
    let mut app = app();
    for number in 1..=3 {
        send(&mut app, "hello");
        app.settle(number, OwnState::Failed(long("reason", 20)));
    }
    app.notice = Some(long("advice", 100));
    for (width, height) in [(80, 24), (60, 24), (200, 11)] {
        let screen = draw(&mut app, width, height).join("\n");
        assert!(screen.contains("reason."), "{screen}");
        assert!(screen.ends_with("advice."), "{screen}");
    }
    let screen = draw(&mut app, 40, 12).join("\n");
    assert!(screen.ends_with("enlarge the window for more"), "{screen}");
}

#[test]
fn no_size_and_no_content_panics() {
    let mut busy = app();
    for index in 1..40 {
        say(
            &mut busy,
            index,
            "日本語の名前 is long",
            "👩‍👩‍👧 \x1b[2J wide 日本語日本語日本語 e\u{301}",
        );
    }
    say(&mut busy, u64::MAX, "?", &"x".repeat(10_000));
    busy.history.scroll_up(7, 3, 2);
    for number in 1..9 {
        send(&mut busy, "日本語\nand more\x1b");
        if number % 2 == 0 {
            busy.settle(number, OwnState::Failed("because".into()));
        }
    }
    busy.on_event(&crossterm::event::Event::Paste("日本語 ".repeat(50)));

    let mut failed = app();
    failed.status.as_mut().unwrap().phase = Phase::Failed(NodeFailure::Storage("x".repeat(500)));
    let mut waiting = app();
    waiting.status = Some(forming());
    let mut starting = app();
    starting.status = None;
    starting.notice = Some("x".repeat(300));

    let overlays = [
        None,
        Some(Overlay::Help),
        Some(Overlay::Status),
        Some(Overlay::Logs),
    ];
    for app in [
        &mut busy,
        &mut failed,
        &mut waiting,
        &mut starting,
        &mut self::app(),
    ] {
        for overlay in overlays {
            app.overlay = overlay;
            // Test a quarter of the combinations, chosen so that every width and every height occurs.
            for width in 0..30 {
                for height in (width % 4..16).step_by(4) {
                    draw(app, width, height);
                }
            }
            draw(app, 300, 100);
        }
    }
}

#[test]
fn the_whole_help_fits_into_a_standard_terminal() {
    let mut app = app();
    app.overlay = Some(Overlay::Help);
    let screen = draw(&mut app, 80, 24).join("\n");
    assert!(screen.contains("Numbers are missing"), "{screen}");
    assert!(!screen.contains("enlarge the window"), "{screen}");
}
