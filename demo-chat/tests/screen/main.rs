//! Runs the chat in pseudo-terminals, and reads their screens.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

mod emulator;
mod terminal;

use std::path::Path;
use std::time::Duration;

use test_support::{free_address, free_ports};

use crate::terminal::{Folder, Terminal};

const ENTER_SCREEN: &str = "\x1b[?1049h";
const LEAVE_SCREEN: &str = "\x1b[?1049l";

/// Returns the command of the first node of a new list of `count` nodes.
fn first_listed_node(count: usize) -> String {
    let list: Vec<_> = (0..count).map(|_| free_address()).collect();
    format!("demo-chat start {} --at {}", list.join(","), list[0])
}

/// Waits until `terminal` shows `count` commands, and returns them as a user would copy them.
fn shown_commands(terminal: &Terminal, count: usize) -> Vec<String> {
    let screen = terminal.wait_until(|screen| {
        let text = screen.text();
        text.matches("\ndemo-chat ").count() == count && text.contains("instead.")
    });
    assert!(!screen.contains("os error"), "{screen}");

    let commands = screen
        .split("\n\n")
        .filter_map(|step| step.split_once(":\n"));
    commands.map(|(_, command)| command.to_owned()).collect()
}

#[test]
fn the_shown_commands_start_the_chat_and_early_lines_are_separate_messages() {
    let folder = Folder::new();
    let first = first_listed_node(3);
    let ann = folder.run(&format!(
        "sleep 1; {first} --data \"ann's data/a\" --name ann"
    ));

    // The first line is typed before the program runs, and the second one while it waits.
    ann.press("early\r");
    let commands = shown_commands(&ann, 2);
    ann.press("later\r");
    ann.wait_for("later  will be sent when the chat starts");

    let bob = folder.run(&format!("{} --name bob", commands[0]));
    assert_eq!(shown_commands(&ann, 1), commands[1..]);
    let third = folder.run(&commands[1]);

    for terminal in [ann, bob, third].iter() {
        let screen = terminal.wait_for("ann  later\n");
        let (before, _) = screen.split_once("ann  later\n").unwrap();
        assert!(before.contains("ann  early\n"), "{screen}");
    }
}

#[test]
fn a_message_survives_an_outage_and_the_screen_tells_each_step() {
    let folder = Folder::new();
    let peers = format!(
        "1={},2={},3={}",
        free_address(),
        free_address(),
        free_address()
    );
    let node = format!("demo-chat node --peers {peers} --propose-timeout 200ms");
    let ann = folder.run(&format!("{node} --id 1 --data 1 --name ann"));

    let commands = shown_commands(&ann, 2);
    let start_bob = format!("{} --name bob", commands[0]);
    let bob = folder.run(&start_bob);
    let third = folder.run(&commands[1]);
    ann.wait_for("became the leader");
    ann.wait_for("bob (node 2) is online");
    ann.wait_for("node 3 is online");

    third.kill();
    ann.wait_for("node 3 went offline");
    ann.wait_for("The chat works with 2 of 3 voters.");

    bob.kill();
    ann.wait_for("No majority: node 1 reaches 1 of 3 voters, and 2 are needed.");
    ann.press("anyone?\r");

    // The outage lasts longer than the timeout of a proposal.
    std::thread::sleep(Duration::from_secs(2));
    ann.wait_for("anyone?  will be sent when a node returns");

    let bob = folder.run(&start_bob);
    ann.wait_for("bob (node 2) is back");
    bob.wait_for("ann  anyone?");
}

#[test]
fn a_message_that_was_proposed_to_a_frozen_node_waits_for_it() {
    let folder = Folder::new();
    let peers = format!("1={},2={}", free_address(), free_address());
    let node = format!("demo-chat node --peers {peers} --propose-timeout 200ms");
    let ann = folder.run(&format!("{node} --id 1 --data 1 --name ann"));

    // `script` would stop together with its own child, so the node is the child of a shell.
    let bob = folder.run(&format!(
        "sh -c 'echo $$ > pid; exec {node} --id 2 --data 2'; true"
    ));
    ann.wait_for("became the leader");

    assert_eq!(folder.run("kill -STOP $(cat pid)").exit_code(), 0);
    ann.press("hello\r");
    ann.wait_for("hello  will be sent when a node returns");

    assert_eq!(folder.run("kill -CONT $(cat pid)").exit_code(), 0);
    bob.wait_for("ann  hello");
}

#[test]
fn a_joining_node_waits_for_the_first_one_and_becomes_a_learner() {
    let folder = Folder::new();
    let bob = folder.run(&format!(
        "demo-chat join {} --at {} --data 2 --name bob",
        free_address(),
        free_address()
    ));

    let commands = shown_commands(&bob, 1);
    let ann = folder.run(&format!("{} --name ann", commands[0]));
    bob.wait_for("learner, led by ann (node 1)");
    ann.wait_for("bob (node 2) is online");

    bob.press("/leave\r");
    ann.wait_for("bob (node 2) left the cluster");
}

#[test]
fn ctrl_c_ends_the_wait_and_lists_the_unsent_messages() {
    let folder = Folder::new();
    let mut ann = folder.run(&format!("{} --data a", first_listed_node(2)));
    ann.wait_for("waiting for 1 node");

    ann.press("hello\runfinished\x03");
    assert_eq!(ann.exit_code(), 0);
    let rest = after_the_screen(&ann);
    assert!(rest.contains("demo-chat: not sent: hello"), "{rest}");
    assert!(rest.contains("demo-chat: not sent: unfinished"), "{rest}");
}

#[test]
fn a_long_paste_without_brackets_arrives_without_a_further_key() {
    let folder = Folder::new();
    let ann = folder.run(&format!(
        "demo-chat lead --at {} --data a --name ann",
        free_address()
    ));
    ann.wait_for("★ leader");

    let line = format!("{}\r", "x".repeat(59));
    ann.press(&format!("{}last\r", line.repeat(100)));
    ann.wait_for("ann  last\n");
}

#[test]
fn a_second_demo_continues_the_chat_and_says_how_to_start_afresh() {
    let folder = Folder::new();
    let port = free_ports(3).unwrap()[0];
    let programs = Path::new(env!("CARGO_BIN_EXE_demo-chat")).parent().unwrap();
    let demo = format!(
        "RAFT_HTTP=127.0.0.1:0 CARGO_TARGET_DIR=$PWD PORT={port} PROGRAMS='{}' '{}/../scripts/demo'",
        programs.display(),
        env!("CARGO_MANIFEST_DIR"),
    );
    let say_and_quit = |mut terminal: Terminal, text: &str| {
        terminal.press(&format!("{text}\r"));
        let screen = terminal.wait_for(&format!("node-1  {text}\n"));
        terminal.press("/quit\r");
        assert_eq!(terminal.exit_code(), 0);
        screen
    };
    say_and_quit(folder.run(&demo), "first run");

    let second = folder.run(&demo);
    second.wait_for(&format!("make demo FRESH=1 PORT={port}"));
    let screen = say_and_quit(second, "second run");
    assert!(screen.contains("first run"), "{screen}");

    let fresh = folder.run(&format!("FRESH=1 {demo}"));
    let screen = fresh.wait_for("in a browser");
    assert!(!screen.contains("FRESH=1"), "{screen}");
    let screen = say_and_quit(fresh, "third run");
    assert!(!screen.contains("first run"), "{screen}");
}

#[test]
fn a_demo_whose_first_node_has_left_says_how_to_start_afresh() {
    let folder = Folder::new();
    let port = free_ports(3).unwrap()[0];
    let demo = format!("demo-chat demo --data demo --port {port} --http 127.0.0.1:0");
    let mut first = folder.run(&demo);
    first.press("hello\r");
    first.wait_for("node-1  hello\n");
    first.press("/remove 1 --force\r");
    first.exit_code();

    let mut second = folder.run(&demo);
    assert_eq!(second.exit_code(), 3);
    let rest = after_the_screen(&second);
    assert!(rest.contains("start afresh, add --fresh"), "{rest}");
}

#[test]
fn a_failed_start_restores_the_terminal_and_prints_its_error() {
    let folder = Folder::new();
    let start = first_listed_node(2);
    let mut ann = folder.run(&format!(
        "touch file; {start} --data file; echo code $?; stty -a"
    ));
    ann.exit_code();

    let rest = after_the_screen(&ann);
    for expected in ["demo-chat: ", "code 2", " icanon", " echo "] {
        assert!(rest.contains(expected), "{rest}");
    }
}

/// Returns what the terminal has received after the chat has restored it.
fn after_the_screen(terminal: &Terminal) -> String {
    let output = terminal.output();
    let (screen, rest) = output.split_once(LEAVE_SCREEN).unwrap();
    assert!(screen.contains(ENTER_SCREEN));
    rest.to_owned()
}

#[test]
fn combined_characters_are_complete_and_leave_nothing_behind() {
    const EMOJI: &str = "👍🏽 👨‍👩‍👧 🇩🇪";

    let folder = Folder::new();
    let ann = folder.run(&format!(
        "demo-chat lead --at {} --data a --name ann",
        free_address()
    ));
    ann.wait_for("★ leader");

    // The prompt takes 7 columns, and the text takes 14 in this terminal.
    ann.press(EMOJI);
    ann.wait_until(|screen| screen.text().contains(EMOJI) && screen.column == 21);

    // A joiner at the end of a text is not written.
    ann.press("\rx\u{200d}\r");
    let screen = ann.wait_for("ann  x\n");
    assert!(screen.contains(&format!("ann  {EMOJI}\n")), "{screen}");
    assert_eq!(screen.matches(['🇩', '🇪']).count(), 2, "{screen}");

    ann.press(&format!("{}last\r", "x\r".repeat(30)));
    let screen = ann.wait_for("ann  last\n");
    assert!(!screen.contains(|c| c > '\u{ffff}'), "{screen}");
    ann.kill();
}

#[test]
fn the_chat_takes_the_terminal_again_after_it_was_stopped() {
    let folder = Folder::new();
    // The subshell does what `kill -STOP`, a shell's prompt and `fg` do.
    let interrupt = "(until [ -e ready ]; do kill -0 $$ || exit; sleep 0.1; done; kill -STOP $$; stty sane </dev/tty; kill -CONT $$) &";
    let chat = first_listed_node(1);
    let mut ann = folder.run(&format!(
        "sh -c '{interrupt} exec {chat} --data data --name ann'; exit $?"
    ));
    ann.press("before\r");
    ann.wait_for("ann  before\n");

    std::fs::write(folder.path().join("ready"), "").unwrap();
    test_support::wait_until("the screen", || {
        ann.output().matches(ENTER_SCREEN).count() == 2
    });
    ann.wait_for("ann  before\n");

    // In line mode, this key would be a signal.
    ann.press("\x1c");
    assert_eq!(ann.exit_code(), 131);
    assert!(ann.output().contains("stopped by ctrl-"));
}
