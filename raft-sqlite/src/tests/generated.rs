//! Generates schemas and statements, hostile ones included, and compares replicas that apply them differently.
//!
//! `SQL_SEED` repeats one seed. `SQL_SECONDS` runs new seeds for that long, instead of the first few.

use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::replica::{After, Command, Replica, assert_equal};

const QUICK_SEEDS: u64 = 3;
const ALL_SEEDS: u64 = 25;

/// Each rule replaces `{name}` with one of its alternatives, which are separated by ` | `.
const GRAMMAR: &[(&str, &str)] = &[
    ("t", "a | a | b | b | c | f"),
    ("new", "a | b | c | d | temp.a | temp.d"),
    ("col", "x | y | id | rowid"),
    ("n", "0 | 1 | 2 | 3 | 4 | 5 | -1"),
    (
        "e",
        "{n} | {n} | {n} | NULL | 'one two' | 'two three' | random() | abs(random()) % 5 | hex(randomblob({n})) | \
         CURRENT_TIMESTAMP | julianday('now') | unixepoch('subsec') | changes() | last_insert_rowid() | {risky} | \
         (SELECT count(*) FROM {t}) | (SELECT x FROM {t} ORDER BY random() LIMIT 1) | (SELECT y FROM {t} LIMIT 1)",
    ),
    (
        "risky",
        "9223372036854775806 | 9223372036854775807 | total_changes() | datetime('now', 'localtime') | json('{n},') | \
         abs(-9223372036854775808) | zeroblob(1e9) | zeroblob(9000) | (SELECT sum(rootpage) FROM sqlite_schema) | \
         (SELECT count(*) FROM raft_records) | (SELECT count(*) FROM sqlite_temp_schema) | 'a' LIKE 'A' | \
         (SELECT group_concat(name) FROM sqlite_schema) | (SELECT * FROM pragma_data_version) | \
         (SELECT group_concat(name) FROM pragma_index_list('{t}')) | (SELECT total(rank) FROM f('two'))",
    ),
    ("conflict", "ROLLBACK | ABORT | FAIL | IGNORE | REPLACE"),
    ("or", " |  |  | OR {conflict}"),
    (
        "action",
        "CASCADE | SET NULL | RESTRICT | NO ACTION | SET DEFAULT",
    ),
    (
        "constraint",
        " |  | UNIQUE ON CONFLICT {conflict} | NOT NULL ON CONFLICT {conflict} | DEFAULT (random()) | \
         DEFAULT CURRENT_TIMESTAMP | CHECK (x != {n}) | REFERENCES {t} ON DELETE {action} | \
         REFERENCES {t} ON UPDATE {action} DEFERRABLE INITIALLY DEFERRED | COLLATE NOCASE",
    ),
    (
        "columns",
        "(id INTEGER PRIMARY KEY, x {constraint}, y {constraint}) | (id, x {constraint}, y {constraint}) | \
         (id INTEGER PRIMARY KEY AUTOINCREMENT, x {constraint}, y) | \
         (id PRIMARY KEY DEFAULT (random()), x, y {constraint}) WITHOUT ROWID",
    ),
    (
        "module",
        "fts5(x, y) | fts5(x, y) | fts4(x, y) | fts5(x, y, content = a, content_rowid = id) | rtree(id, x, y)",
    ),
    (
        "write",
        "INSERT {or} INTO {t} (x, y) VALUES ({e}, {e}) | INSERT {or} INTO {t} (x) VALUES ({e}), ({e}) | \
         INSERT {or} INTO {t} (id, x) VALUES ({e}, {e}) | INSERT {or} INTO {t} (x, y) SELECT y, {e} FROM {t} LIMIT 3 | \
         UPDATE {or} {t} SET {col} = {e} WHERE {col} > {n} | DELETE FROM {t} WHERE {col} = {e}",
    ),
    (
        "ddl",
        "CREATE TABLE IF NOT EXISTS {new} {columns} | CREATE TABLE {new} AS SELECT * FROM {t} | DROP TABLE {new} | \
         CREATE INDEX IF NOT EXISTS i{t} ON {t} ({col}) | CREATE UNIQUE INDEX u{t} ON {t} (x) WHERE y > {n} | \
         DROP INDEX i{t} | ALTER TABLE {t} ADD z {constraint} | ALTER TABLE {t} DROP z | ALTER TABLE {t} RENAME TO d | \
         ALTER TABLE d RENAME TO {t} | CREATE {temp} TRIGGER g{t} {when} ON {t} BEGIN {body}; END | DROP TRIGGER g{t} | \
         CREATE {temp} VIEW c AS SELECT rowid AS id, x, {e} AS y FROM a | REINDEX | CREATE VIRTUAL TABLE {new} USING {module}",
    ),
    ("temp", " |  | TEMP"),
    (
        "when",
        "BEFORE INSERT | AFTER INSERT | AFTER UPDATE | BEFORE DELETE",
    ),
    (
        "body",
        "{write} | {write} | SELECT RAISE(ROLLBACK, 'no') WHERE random() > 0 | SELECT RAISE(FAIL, 'no') WHERE {e}",
    ),
    (
        "hostile",
        "BEGIN | COMMIT | ROLLBACK | SAVEPOINT s | ROLLBACK TO s | RELEASE s | RELEASE raft_command | VACUUM | ANALYZE | \
         PRAGMA {pragma} = {n} | DELETE FROM raft_records | UPDATE sqlite_sequence SET seq = {e} | \
         DELETE FROM sqlite_sequence | INSERT INTO f (f) VALUES ('{search}') | DELETE FROM f_content | \
         INSERT INTO f (f, rowid, x, y) VALUES ('delete', {n}, 'one', 'two') | PRAGMA foreign_key_check",
    ),
    (
        "search",
        "optimize | rebuild | integrity-check | delete-all",
    ),
    (
        "pragma",
        "foreign_keys | defer_foreign_keys | user_version | case_sensitive_like | recursive_triggers | query_only | \
         legacy_alter_table | reverse_unordered_selects | ignore_check_constraints | writable_schema",
    ),
    (
        "sql",
        "{write} | {write} | {write} | {write} RETURNING * | {write} | SELECT *, {e} FROM {t} | {ddl} | {hostile}",
    ),
    (
        "repeated",
        "INSERT INTO a (x, y) VALUES ({e}, {e}) RETURNING * | UPDATE a SET x = x RETURNING * | SELECT * FROM a | \
         SELECT a.* FROM (SELECT 1) LEFT JOIN a | {sql}",
    ),
    (
        "change",
        "ALTER TABLE a ADD z | ALTER TABLE a DROP z | ALTER TABLE a ADD z{n} | \
         CREATE TEMP TABLE a AS SELECT 1 AS x, 2 AS y | {ddl}",
    ),
    (
        "line",
        "{sql} | {sql} | try:{sql} | try:{sql} | try:{write}",
    ),
];

fn expand(text: &str, rng: &mut Rng) -> String {
    let Some((before, (name, after))) = text
        .split_once('{')
        .and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    else {
        return text.to_owned();
    };
    let (_, rule) = GRAMMAR.iter().find(|(known, _)| *known == name).unwrap();
    let choices: Vec<_> = rule.split(" | ").collect();
    let chosen = rng.choice(choices).unwrap();
    format!("{before}{}{}", expand(chosen, rng), expand(after, rng))
}

fn generate(rng: &mut Rng) -> Vec<Command> {
    let schema =
        "CREATE TABLE a {columns}; CREATE TABLE b {columns}; CREATE VIRTUAL TABLE f USING {module}";
    let mut migrations = vec![expand(schema, rng)];
    let mut commands = vec![Command::Migrations(migrations.clone())];
    for _ in 0..rng.usize(20..80) {
        let kind = rng.u8(..20);
        let count = rng.usize(1..5);
        let is_stamped = rng.bool();
        let mut several = |text| (0..count).map(|_| expand(text, rng)).collect::<Vec<_>>();
        commands.push(match kind {
            0 => {
                migrations.truncate(count);
                migrations.push(several("{sql}").join("; "));
                Command::Migrations(migrations.clone())
            }
            1..5 => Command::Script(several("{line}"), is_stamped),
            5..8 => Command::transaction(&several("{sql}")),
            _ => Command::sql(&several("{sql}")[0]),
        });

        if rng.u8(..10) == 0 {
            commands.extend(repeat_across_schema_change(rng));
        }
    }
    commands
}

/// Returns commands that run one statement before and after a change of the schema. Only a replica that keeps running has
/// that statement in its cache.
fn repeat_across_schema_change(rng: &mut Rng) -> [Command; 3] {
    let repeated = expand("{repeated}", rng);
    let change = Command::transaction(&[expand("{change}", rng), repeated.clone()]);

    [Command::sql(&repeated), change, Command::sql(&repeated)]
}

/// Returns how many commands were applied and refused.
fn check(commands: &[Command], mut rng: Rng) -> (usize, usize) {
    let first = Replica::run(commands, || After::Continue);
    assert_equal(commands, &first, &Replica::run(commands, || After::Commit));
    assert_equal(commands, &first, &Replica::run(commands, || After::Restart));
    let mixed = || match rng.u8(..16) {
        0 => After::Restore,
        1..4 => After::Restart,
        4..8 => After::Commit,
        8 => After::Shrink,
        9 => After::Convert,
        _ => After::Continue,
    };
    assert_equal(commands, &first, &Replica::run(commands, mixed));

    // A refusal changes nothing.
    let mut replica = Replica::new();
    for (index, (command, answer)) in (1..).zip(commands.iter().zip(&first.1)) {
        let before = answer.is_err().then(|| replica.dump());
        replica.apply(index, std::slice::from_ref(command));
        if let Some(before) = before {
            assert_eq!(
                before,
                replica.dump(),
                "the refusal of {command:?} has an effect"
            );
        }
    }
    let applied = first.1.iter().filter(|answer| answer.is_ok()).count();
    (applied, commands.len() - applied)
}

fn check_seed(seed: u64) -> (usize, usize) {
    let mut commands = generate(&mut Rng::with_seed(seed));
    let try_check = |commands: &[Command]| catch_unwind(|| check(commands, Rng::with_seed(seed)));
    try_check(&commands).unwrap_or_else(|_| {
        for position in (0..commands.len()).rev() {
            let removed = commands.remove(position);
            if try_check(&commands).is_ok() {
                commands.insert(position, removed);
            }
        }
        let list: String = commands
            .iter()
            .map(|command| format!("\n{command:?}"))
            .collect();
        panic!("repeat this with SQL_SEED={seed}. These commands are enough:{list}")
    })
}

#[test]
fn replicas_agree_on_generated_sql() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|value| value.parse::<u64>().unwrap())
    };
    let end = number("SQL_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let seeds = match (number("SQL_SEED"), end) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(_)) => fastrand::u64(..1 << 40)..u64::MAX,
        (None, None) => 0..QUICK_SEEDS,
    };
    check_seeds(seeds.take_while(|_| end.is_none_or(|end| Instant::now() < end)));
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let mut count = 0;
    let mut applied = 0;
    let mut refused = 0;
    for seed in seeds {
        let (seed_applied, seed_refused) = check_seed(seed);
        count += 1;
        applied += seed_applied;
        refused += seed_refused;
    }
    println!("{count} seeds: {applied} commands applied, {refused} refused");
    assert!(
        count == 1 || applied.min(refused) * 5 > applied + refused,
        "the commands are too one-sided"
    );
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn replicas_agree_on_generated_sql() {
        check_seeds(QUICK_SEEDS..ALL_SEEDS);
    }
}
