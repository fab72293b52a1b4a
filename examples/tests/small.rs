//! Runs the examples with the commands of the README, and checks what they print.

use std::time::Duration;

use processes::command;

const README: &str = include_str!("../README.md");

/// An example takes a few seconds, but much longer on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs an example, which must succeed, and returns the lines that it has printed.
fn run(name: &str, program: &str) -> Vec<String> {
    let line = format!("\ncargo run --release -p examples --bin {name}\n");
    assert!(README.contains(&line), "the README does not have {line}");
    let ended = processes::run(name, command(program), TIMEOUT).unwrap();
    let printed = ended.stdout;
    assert!(
        ended.status.success(),
        "{name} ended with {}:\n{printed}\n{}",
        ended.status,
        ended.stderr
    );
    printed.lines().map(str::to_owned).collect()
}

/// Returns what follows `text` in each line that contains it.
fn after<'a>(lines: &'a [String], text: &str) -> Vec<&'a str> {
    let found = lines.iter().filter_map(|line| line.split_once(text));
    found.map(|(_, rest)| rest).collect()
}

fn number(text: &str) -> u64 {
    text.parse()
        .unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

#[test]
fn dinner_chooses_one_of_the_first_three_proposals_permanently() {
    let lines = run("dinner", env!("CARGO_BIN_EXE_dinner"));
    let [agreed] = after(&lines, "all nodes agree on ")[..] else {
        panic!("{lines:#?}");
    };
    assert_eq!(after(&lines, ", result: "), [agreed; 4], "{lines:#?}");
    assert_eq!(after(&lines, " reads: "), [agreed; 3], "{lines:#?}");
    let proposed = after(&lines, " proposed ");
    let is_proposed = proposed[..3]
        .iter()
        .any(|proposal| proposal.split(',').next() == Some(agreed));
    assert!(is_proposed, "{lines:#?}");
    assert_eq!(after(&lines, "stopped the leader").len(), 1, "{lines:#?}");
}

#[test]
fn counter_applies_each_increment_once_while_leaders_are_killed() {
    let lines = run("counter", env!("CARGO_BIN_EXE_counter"));
    assert_eq!(after(&lines, "killed the leader").len(), 6, "{lines:#?}");
    assert_eq!(after(&lines, " restarted: ").len(), 6, "{lines:#?}");
    let increments: u64 = after(&lines, "increments by node ")
        .into_iter()
        .map(|node| number(node.split_once(": ").unwrap().1))
        .sum();
    let counter = after(&lines, " increments, and the counter is ");
    assert_eq!(
        counter.into_iter().map(number).collect::<Vec<_>>(),
        [increments],
        "{lines:#?}"
    );
    // Each of the six leaders has made 100 increments before it was killed.
    assert!(increments >= 600, "{lines:#?}");
}

#[test]
fn tail_continues_where_it_stopped_and_mails_each_order_once() {
    let lines = run("tail", env!("CARGO_BIN_EXE_tail"));
    let mails: Vec<_> = after(&lines, "mailed: order ")
        .into_iter()
        .map(|mail| mail.split_once(", entry ").unwrap())
        .map(|(order, index)| (number(order), number(index)))
        .collect();
    let orders: Vec<_> = mails.iter().map(|(order, _)| *order).collect();
    assert_eq!(orders, (1..=20).collect::<Vec<_>>(), "{lines:#?}");
    assert_eq!(lines.last().unwrap(), "20 orders, 20 mails");
    // The worker had not asked for the next order after order 8, so it receives this one again, and no earlier one.
    let skipped = after(&lines, "skipped ");
    assert_eq!(skipped, ["order 8, which was already mailed"], "{lines:#?}");
    let starts: Vec<_> = after(&lines, "the worker starts at entry ")
        .into_iter()
        .map(number)
        .collect();
    assert!(starts.len() == 2 && starts[0] <= mails[0].1, "{lines:#?}");
    assert!(
        mails[6].1 < starts[1] && starts[1] <= mails[7].1,
        "{lines:#?}"
    );
}

#[test]
fn store_continues_its_log_after_each_restart() {
    let lines = run("store", env!("CARGO_BIN_EXE_store"));
    let indexes = after(&lines, "committed entry ").into_iter().map(number);
    assert_eq!(lines.len(), 3, "{lines:#?}");
    assert!(indexes.is_sorted_by(|a, b| a < b), "{lines:#?}");
}
