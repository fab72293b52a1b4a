//! `sql`: runs a query or a transaction, and prints rows as a table, CSV or JSON.
//!
//! Invariant: no value can act as a control sequence in a terminal, or as a formula in a spreadsheet.

use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

use raft_http::wire::{Base64, Code, Effect, Json, MAX_BODY_BYTES, SqlWritten};
use raft_http::{Client, Method};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::args::SqlArgs;
use super::nodes::{ANSWER_TIMEOUT, Candidates};
use super::{CHANGE_TIMEOUT, Failure};
use crate::out::{Exit, Out};
use crate::text;

/// The characters with which a formula can begin, including their full-width forms.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

#[derive(serde::Serialize, serde::Deserialize)]
struct Rows {
    columns: Vec<String>,
    rows: Vec<Vec<Value>>,
}

pub(super) async fn run(nodes: &[Client], args: &SqlArgs, out: &mut Out) -> anyhow::Result<Exit> {
    if args.csv && out.is_json() {
        return Err(Failure::usage("choose either --csv or --json").into());
    }

    let sql = match &args.file {
        None => args.sql.clone().unwrap_or_default(),
        Some(file) => read_file(file)?,
    };

    if args.write {
        let SqlWritten {
            changes,
            discarded_rows,
            ..
        } = write(nodes, &sql, args.expect)
            .await
            .map_err(explain_write)?;
        out.json(|| json!({ "changes": changes, "discarded_rows": discarded_rows }))?;
        out.line(format!("changed {}", count_rows(changes)))?;
        if discarded_rows > 0 {
            let rows = count_rows(discarded_rows);
            out.line(format!(
                "the statements have returned {rows}, which --write does not show: use a query"
            ))?;
        }
        return Ok(Exit::Good);
    }

    let timeout_ms = u32::try_from(args.timeout.as_millis()).unwrap_or(u32::MAX);
    let body = Json::new(&json!({ "sql": sql, "stale": args.stale, "timeout_ms": timeout_ms }))?;
    let candidates = Candidates::find(nodes).await?;
    let node = if args.stale {
        candidates.furthest_ahead()
    } else {
        candidates.ready()
    };

    let rows = node
        .with_timeout(args.timeout + ANSWER_TIMEOUT)
        .call::<Rows>(Method::POST, "/v1/sql/query", Some(&body))
        .await
        .map_err(|error| Failure {
            effect: Effect::None,
            ..explain(error.into())
        })?;

    if candidates.replicas_differ() {
        eprintln!(
            "warning: the replicas differ, so these rows may be wrong. Run `raftctl compare`"
        );
    }

    out.json(|| json!(rows))?;
    if args.csv {
        print_csv(&rows, out)?;
    } else if !out.is_json() {
        let cells = rows.rows.iter().map(|row| row.iter().map(cell));
        out.line(text::table(&rows.columns, cells))?;
        out.line(format!("({})", count_rows(rows.rows.len() as u64)))?;
    }
    Ok(Exit::Good)
}

/// Reads the SQL, but no more of it than a request could contain.
fn read_file(file: &Path) -> Result<String, Failure> {
    // UTF-16 needs up to twice as many bytes.
    const MAX_BYTES: usize = 2 * MAX_BODY_BYTES;

    let failed = |error| Failure::usage(format_args!("cannot read the SQL: {error}"));
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(stdin())
    } else {
        Box::new(File::open(file).map_err(failed)?)
    };

    let mut bytes = Vec::new();
    let len = source
        .take(MAX_BYTES as u64)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if len == MAX_BYTES {
        return Err(too_large().of_change());
    }

    let sql = raft_net::text_file::decode(&bytes).map_err(failed)?;
    Ok(sql.into_owned())
}

fn too_large() -> Failure {
    let message = "the SQL is too large: the limit for a script is `max_command_bytes`, by default 1 MiB. Divide the \
                   statements into several scripts, and repeat any PRAGMA in each. If the tables of a dump refer to \
                   each other, load it with sqlite3 instead, and start a new cluster from that file with \
                   --first-state";
    Failure {
        code: Some(Code::TooLarge),
        ..Failure::new(Exit::Bad, message)
    }
}

async fn write(nodes: &[Client], sql: &str, expect: Option<u64>) -> Result<SqlWritten, Failure> {
    let body = Json::new(&json!({ "sql": sql, "expect": expect })).map_err(Failure::usage)?;
    let node = Candidates::find(nodes)
        .await?
        .ready()
        .with_timeout(CHANGE_TIMEOUT);
    Ok(node
        .call::<SqlWritten>(Method::POST, "/v1/sql/write", Some(&body))
        .await?)
}

fn explain(failure: Failure) -> Failure {
    match failure.code {
        Some(Code::TooLarge) => too_large(),
        _ => failure,
    }
}

fn explain_write(failure: Failure) -> Failure {
    let outcome = match failure.effect {
        Effect::None => "Nothing was changed.",
        Effect::Applied => "The transaction was committed.",
        _ => "The transaction may have been committed: check with a query before you repeat it.",
    };
    explain(failure).with_outcome(outcome)
}

fn count_rows(count: u64) -> String {
    format!("{count} row{}", if count == 1 { "" } else { "s" })
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::String(text) => text.clone(),
        _ => match Base64::deserialize(&value["base64"]) {
            Ok(bytes) => format!("x'{}'", hex::encode(&bytes.0)),
            Err(_) => value.to_string(),
        },
    }
}

fn print_csv(Rows { columns, rows }: &Rows, out: &mut Out) -> anyhow::Result<()> {
    let header: Vec<_> = columns.iter().map(|name| csv_text(name)).collect();
    out.line(header.join(","))?;

    let field = |value: &Value| match value {
        // Readers skip an empty line.
        Value::Null if columns.len() == 1 => csv_text(""),
        Value::Null => String::new(),
        Value::String(text) => csv_text(text),
        other => cell(other),
    };
    for row in rows {
        let fields: Vec<_> = row.iter().map(field).collect();
        out.line(fields.join(","))?;
    }
    Ok(())
}

/// Quotes every text, so that an empty text differs from NULL. Line breaks and tabs are the only control characters
/// that are not escaped.
fn csv_text(text: &str) -> String {
    let guard = if text.trim_start().starts_with(FORMULA_STARTS) {
        "'"
    } else {
        ""
    };

    let escape = |piece: &str| {
        let end = ["\r\n", "\n", "\t"]
            .into_iter()
            .find(|end| piece.ends_with(end))
            .unwrap_or("");
        text::printable_json(&piece[..piece.len() - end.len()]) + end
    };
    let escaped: String = text.split_inclusive(['\n', '\t']).map(escape).collect();
    format!("\"{guard}{}\"", escaped.replace('"', "\"\""))
}
