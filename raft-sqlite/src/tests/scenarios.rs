//! Runs the scenarios in `scenarios.txt`, or in the file that `SQL_SCENARIOS` names. The top of `scenarios.txt`
//! describes the format.

use std::panic::catch_unwind;

use raft_actor::LogIndex;

use super::replica::{After, Command, Replica, assert_equal};
use crate::Statement;

const SCENARIOS: &str = include_str!("scenarios.txt");

/// A line of a scenario: `ok`, `no` or `any`, the kind, the SQL, and what the result must contain.
fn parse_line(line: &str) -> (&str, &str, String, &str) {
    let (head, rest) = line.split_once(": ").unwrap();
    let (expected, kind) = head.split_once(' ').unwrap_or((head, "sql"));
    let (sql, text) = rest.split_once(" => ").unwrap_or((rest, ""));
    (
        expected,
        kind,
        sql.replace("\\n", "\n")
            .replace("\\r", "\r")
            .replace("\\0", "\0"),
        text,
    )
}

/// Checks the results on one replica, and compares that replica with another one for each of `others`.
fn run(scenario: &str, others: &[After]) {
    let lines: Vec<_> = scenario
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(parse_line)
        .collect();
    let (reads, writes): (Vec<_>, Vec<_>) = lines.iter().partition(|(_, kind, ..)| *kind == "read");

    let mut migrations = Vec::new();
    let mut commands = Vec::new();
    for (_, kind, sql, _) in &writes {
        let parts = || sql.split(" ;; ");
        commands.push(match *kind {
            "sql" => {
                let statements = parts().map(|sql| match sql.split_once(" <- ") {
                    Some((sql, param)) => Statement::new(sql, [param]),
                    None => Statement::new(sql, []),
                });
                Command::Statements(statements.collect())
            }
            "code" | "unstamped" => {
                Command::Script(parts().map(String::from).collect(), *kind == "code")
            }
            number => {
                migrations.truncate(number.parse::<usize>().unwrap() - 1);
                migrations.push(sql.clone());
                Command::Migrations(migrations.clone())
            }
        });
    }

    let first = Replica::run(&commands, || After::Continue);
    for (index, ((expected, _, sql, text), answer)) in (1..).zip(writes.iter().zip(&first.1)) {
        let found = first
            .0
            .machine
            .detail(LogIndex(index))
            .unwrap_or_else(|| format!("{answer:?}"));
        assert!(
            *expected == "any" || answer.is_ok() == (*expected == "ok"),
            "{sql}: {found}"
        );
        assert!(found.contains(text), "{sql}: {found}");
    }

    for after in others {
        let other = Replica::run(&commands, || *after);
        assert_equal(&commands, &first, &other);
    }

    for (expected, _, sql, rows) in reads {
        match (*expected, first.0.query(sql)) {
            ("ok", found) => assert_eq!(found.unwrap(), *rows, "{sql}"),
            ("no", found) => assert!(found.unwrap_err().to_string().contains(rows), "{sql}"),
            _ => {}
        }
    }
}

fn run_all(is_slow: bool, others: &[After]) {
    let file = std::env::var("SQL_SCENARIOS").map(|path| std::fs::read_to_string(path).unwrap());
    let text = file.as_deref().unwrap_or(SCENARIOS);
    let scenarios: Vec<_> = text
        .split("\n== ")
        .skip(1)
        .map(|scenario| scenario.split_once('\n').unwrap())
        .filter(|(name, _)| name.ends_with("(slow)") == is_slow)
        .collect();
    let failed: Vec<_> = scenarios
        .iter()
        .filter(|(_, scenario)| catch_unwind(|| run(scenario, others)).is_err())
        .map(|(name, _)| *name)
        .collect();
    assert!(
        !scenarios.is_empty() && failed.is_empty(),
        "these scenarios fail: {failed:?}"
    );
}

#[test]
fn replicas_agree_on_each_scenario() {
    run_all(false, &[After::Commit]);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn replicas_that_restart_restore_or_shrink_agree_on_each_scenario() {
        run_all(
            false,
            &[
                After::Restart,
                After::Restore,
                After::Shrink,
                After::Convert,
            ],
        );
    }

    #[test]
    #[ignore = "slow"]
    fn replicas_agree_on_commands_that_exceed_the_limits() {
        run_all(true, &[After::Restart]);
    }

    #[test]
    #[ignore = "slow"]
    fn deeply_nested_sql_does_not_overflow_the_stack() {
        let chain = |count: usize| {
            (1..count).map(|n| format!(", c{n} AS (SELECT a + 1 AS a FROM c{})", n - 1))
        };
        let mut commands = vec![Command::sql("CREATE TABLE t (a)")];
        for count in [300, 990, 20_000] {
            let last = count - 1;
            let tables: String = chain(count).collect();
            commands.extend([
                Command::sql(&format!(
                    "WITH c0 AS (SELECT 1 AS a){tables} INSERT INTO t SELECT a FROM c{last}"
                )),
                Command::sql(&format!("INSERT INTO t VALUES (1{})", " + 1".repeat(count))),
                Command::sql(&format!(
                    "INSERT INTO t VALUES ({}1{})",
                    "(SELECT ".repeat(count),
                    ")".repeat(count)
                )),
                Command::sql(&format!(
                    "INSERT INTO t SELECT json('{}{}')",
                    "[".repeat(count),
                    "]".repeat(count)
                )),
            ]);
        }

        let triggers = (0..1100).map(|n| {
            format!("CREATE TABLE t{n} (a); CREATE TRIGGER g{n} AFTER INSERT ON t{n} BEGIN INSERT INTO t{} VALUES (1); END;", n + 1)
        });
        commands.push(Command::Migrations(vec![
            triggers.collect::<String>() + "CREATE TABLE t1100 (a)",
        ]));
        commands.extend([0, 200].map(|n| Command::sql(&format!("INSERT INTO t{n} VALUES (1)"))));

        let (_, answers) = Replica::run(&commands, || After::Commit);
        assert!(
            answers[1].is_ok() && answers.last().unwrap().is_ok(),
            "{answers:?}"
        );
    }
}
