//! Tests the keys, and the state of the user's messages.

use raft_actor::Term;

use super::*;
use crate::args::Start;
use crate::chat::Message;
use crate::tui::invocation::Invocation;

fn app() -> App {
    App::new(
        "ada".into(),
        Startup::new(Start::Listed, Invocation::default()),
        Recent::default(),
    )
}

fn press(app: &mut App, code: KeyCode, modifiers: KeyModifiers) -> Option<Action> {
    app.on_event(&Event::Key(KeyEvent::new(code, modifiers)))
}

fn type_line(app: &mut App, line: &str) -> Option<Action> {
    for c in line.chars() {
        press(app, KeyCode::Char(c), KeyModifiers::NONE);
    }
    press(app, KeyCode::Enter, KeyModifiers::NONE)
}

#[test]
fn the_advice_about_a_missing_leader_ends_when_a_leader_returns() {
    let advice = "no leader has been known for 12 s: run `raftctl recover`";
    let failed = format!("failed /leave: {advice}");
    let mut leaderless = crate::status::example();
    leaderless.leader = None;

    for (notice, afterwards) in [
        (advice, None),
        (&failed, Some("failed /leave: there was no leader")),
        ("done /transfer", Some("done /transfer")),
    ] {
        let mut app = app();
        app.notice = Some(notice.to_owned());

        app.set_status(leaderless.clone());
        assert_eq!(app.notice.as_deref(), Some(notice));

        app.set_status(crate::status::example());
        assert_eq!(app.notice.as_deref(), afterwards);
    }
}

#[test]
fn lines_are_sent_and_commands_are_obeyed() {
    let mut app = app();
    app.status = Some(crate::status::example());
    for line in ["hi", "//hi", "  "] {
        assert_eq!(type_line(&mut app, line), None);
    }
    assert_eq!(
        app.release_messages(),
        [(1, "hi".into()), (2, "/hi".into())]
    );
    assert_eq!(app.release_messages(), []);

    assert_eq!(type_line(&mut app, "/status"), None);
    assert_eq!(app.overlay, Some(Overlay::Status));

    assert_eq!(type_line(&mut app, "/remove"), None);
    let notice = app.notice.as_ref().unwrap();
    assert!(notice.starts_with("usage: /remove ID"), "{notice}");

    assert_eq!(
        type_line(&mut app, "/members"),
        Some(Action::Ask(Wish::Members))
    );
    app.told(Said::Members {
        json: String::new(),
        text: vec!["node 1".to_owned()],
    });
    assert_eq!(app.overlay, Some(Overlay::Members));
    app.told(Said::Line("done /leave: gone".into()));
    assert_eq!(app.notice.as_deref(), Some("done /leave: gone"));

    assert_eq!(type_line(&mut app, "/quit"), Some(Action::Quit));
    for key in ['\\', '4'] {
        assert_eq!(
            press(&mut app, KeyCode::Char(key), KeyModifiers::CONTROL),
            Some(Action::Abort)
        );
    }
    assert_eq!(
        press(&mut app, KeyCode::Char('c'), KeyModifiers::CONTROL),
        Some(Action::Quit)
    );
}

#[test]
fn an_own_message_is_shown_until_it_is_history() {
    let mut app = app();
    type_line(&mut app, "one");
    type_line(&mut app, "two");
    app.settle(1, OwnState::Committed(7));
    assert_eq!(app.own.len(), 2);

    app.history.push(
        7,
        Term(1),
        &Message {
            from: "ada".into(),
            text: "one".into(),
        },
    );
    app.delivered();
    assert_eq!(app.own.len(), 1);

    app.history.push(
        8,
        Term(1),
        &Message {
            from: "ada".into(),
            text: "two".into(),
        },
    );
    app.settle(2, OwnState::Committed(8));
    assert!(app.own.is_empty());
}

#[test]
fn every_failed_message_stays_until_escape() {
    let mut app = app();
    for number in 1..100 {
        type_line(&mut app, "x");
        app.settle(number, OwnState::Unknown("why".into()));
    }
    type_line(&mut app, "y");
    assert_eq!(app.own.len(), 100);

    press(&mut app, KeyCode::F(2), KeyModifiers::NONE);
    press(&mut app, KeyCode::Esc, KeyModifiers::NONE);
    assert_eq!((app.own.len(), app.overlay), (100, None));

    press(&mut app, KeyCode::Esc, KeyModifiers::NONE);
    assert_eq!(app.own.len(), 1);
}

#[test]
fn failed_messages_count_towards_the_limit() {
    let mut app = app();
    for number in (1..).take(WAITING_MAX) {
        type_line(&mut app, "x");
        app.settle(number, OwnState::Failed("why".into()));
    }

    type_line(&mut app, "one more");
    assert_eq!(app.input.text(), "one more");
    assert!(app.notice.as_ref().unwrap().contains("esc"));
}

#[test]
fn a_typed_line_beyond_the_limit_is_reported_instead_of_cut() {
    let mut app = app();
    app.status = Some(crate::status::example());
    type_line(&mut app, &"x".repeat(70_000));
    type_line(&mut app, "next");

    assert_eq!(app.release_messages().len(), 1);
    assert!(matches!(&app.own[0].state, OwnState::Failed(why) if why.contains("64 KiB")));
}

#[test]
fn a_line_that_is_no_command_stays_listed_while_more_lines_follow() {
    let mut app = app();
    type_line(&mut app, "/usr/bin is a folder");
    type_line(&mut app, "next");

    assert_eq!(app.own[0].text, "/usr/bin is a folder");
    assert!(
        matches!(&app.own[0].state, OwnState::Failed(why) if why.contains("no command /usr/bin:"))
    );
}

#[test]
fn a_typed_tab_is_kept() {
    let mut app = app();
    for code in [KeyCode::Char('a'), KeyCode::Tab, KeyCode::Char('b')] {
        press(&mut app, code, KeyModifiers::NONE);
    }
    assert_eq!(app.input.text(), "a\tb");
}

#[test]
fn too_many_waiting_messages_are_not_sent_and_not_lost() {
    let mut app = app();
    for _ in 0..WAITING_MAX {
        type_line(&mut app, "x");
    }
    type_line(&mut app, "one more");
    assert_eq!(app.own.len(), WAITING_MAX);
    assert_eq!(app.input.text(), "one more");

    type_line(&mut app, "and another");
    assert_eq!(app.input.text(), "one more\nand another");
}

#[test]
fn every_key_is_harmless() {
    use KeyCode::*;
    let mut app = app();
    let special_keys = [
        Up, Down, Left, Right, Home, End, PageUp, PageDown, Backspace, Delete, Esc, Tab,
    ];
    let codes = special_keys
        .into_iter()
        .chain(('a'..='z').map(Char))
        .chain((1..13).map(F));

    for code in codes {
        for modifiers in [KeyModifiers::NONE, KeyModifiers::CONTROL, KeyModifiers::ALT] {
            press(&mut app, code, modifiers);
        }
    }
}
