//! Compares what the JSON, `raftctl status` and the dashboard say about a member.
//!
//! The dashboard is included if `DASHBOARD_READER` names the script that reads it in a browser, as in `make dashboard`.

use std::thread;
use std::time::Duration;

use serde_json::Value;
use test_support::{TIMEOUT, wait_for};

use crate::common::told;

/// Each attempt starts a process, which takes processor time from the nodes.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Repeats `attempt` until it succeeds, and panics with its last error after [`TIMEOUT`].
#[track_caller]
pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let mut last_error = String::new();
    let found = wait_for(TIMEOUT, || match attempt() {
        Ok(found) => Some(found),
        Err(error) => {
            last_error = error;
            thread::sleep(RETRY_DELAY);
            None
        }
    });
    assert!(found.is_some(), "{last_error}");
    found.unwrap()
}

/// Removes the numbers that change while a test runs: seconds, percentages and disk space.
fn without_progress(text: &str) -> String {
    let mut rest = text;
    let mut result = String::new();
    while let Some(start) = rest.find(|it: char| it.is_ascii_digit()) {
        let after = rest[start..].trim_start_matches(|it: char| it.is_ascii_digit());
        let is_seconds = after
            .strip_prefix(" s")
            .is_some_and(|next| !next.starts_with(char::is_alphabetic));
        let end = if is_seconds || after.starts_with('%') || after.starts_with(" MiB") {
            start
        } else {
            rest.len() - after.len()
        };

        result += &rest[..end];
        rest = after;
    }
    (result + rest).to_lowercase()
}

/// Fails unless `shown` contains all `words`.
fn check_words(shown: &str, words: &[&str]) -> Result<(), String> {
    let steady = without_progress(shown);
    match words
        .iter()
        .find(|it| !steady.contains(&without_progress(it)))
    {
        Some(missing) => Err(format!("{missing:?} is missing in:\n{shown}")),
        None => Ok(()),
    }
}

/// Waits until the node at `url` reports a condition of member `id` that has this `kind`, and a label that begins with
/// `label`. Then finds the same words, and the member's warnings, in all views. Returns raftctl's exit code and output.
#[track_caller]
pub(crate) fn expect_condition(url: &str, id: u64, kind: &str, label: &str) -> (i32, String) {
    eventually(|| {
        let (_, json, error) = told(&["--node", url, "status", "--json"]);
        let report: Value = serde_json::from_str(&json).map_err(|_| error)?;
        let mut members = report["members"].as_array().into_iter().flatten();
        let member = members
            .find(|it| it["id"].as_str() == Some(&id.to_string()))
            .ok_or("the member is missing")?;

        let condition = &member["condition"];
        let full_label = condition["label"].as_str().unwrap_or_default();
        if condition["kind"] != kind || !full_label.starts_with(label) {
            return Err(format!("expected {kind} and {label:?}: {member}"));
        }

        let warnings = member["warnings"].as_array().into_iter().flatten();
        let mut texts: Vec<_> = warnings.filter_map(|it| it["text"].as_str()).collect();
        if kind != "healthy" {
            texts.extend(condition["text"].as_str());
            texts.extend(condition["remedy"].as_str());
        }

        let (code, status, _) = told(&["--node", url, "status"]);
        let row = status.lines().find(|it| it.starts_with(&format!("{id} ")));
        check_words(&status, &texts)?;
        check_words(
            row.unwrap_or_default(),
            &[full_label, member["address"].as_str().unwrap()],
        )?;

        if let Some(page) = read_dashboard(url, id)? {
            check_words(page["text"].as_str().unwrap(), &texts)?;
            check_words(page["label"].as_str().unwrap(), &[full_label])?;
            if condition["severity"] != "ok" && page["looks_green"] != false {
                return Err(format!("the page looks green: {page:#}"));
            }
        }
        Ok((code, status))
    })
}

/// Returns what the page at `url` shows about member `id`, or `None` if the tests run without a browser.
fn read_dashboard(url: &str, id: u64) -> Result<Option<Value>, String> {
    let Some(script) = std::env::var_os("DASHBOARD_READER") else {
        return Ok(None);
    };

    let mut reader = processes::command("node");
    reader.arg(script).args([url, &id.to_string()]);
    let ended = processes::run("the browser", reader, TIMEOUT).unwrap();
    serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr)
}
