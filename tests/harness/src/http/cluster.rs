//! Nodes that serve HTTP. Unlike those of [`crate::chat`], they are controlled only with requests and signals.

use std::path::Path;

use anyhow::{Context as _, Result};
use processes::{Cluster, Node};
use serde_json::{Value, json};
use test_support::http::call;
use test_support::programs_dir;

use super::eventually;
use crate::programs;
use crate::report::create_empty_folder;

/// The program that the nodes run.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Program {
    /// demo-chat, which has no state machine. Its nodes have the ids 1, 2 and so on.
    Chat,
    Kv,
    /// `documents`, which uses `blocking_queries`. Its nodes have the ids 1, 2 and so on.
    Documents,
}

impl Program {
    /// Returns a command that contains `text`.
    pub(super) fn command(self, key: &str, text: &str) -> Value {
        match self {
            Self::Chat => json!({"from": key, "text": text}),
            Self::Kv => json!({"Put": {"key": key, "value": text}}),
            Self::Documents => json!({"Put": {"id": key, "document": text}}),
        }
    }

    /// Describes `count` nodes with the default timeouts and the additional `flags`. Their data and logs are in
    /// `folder`, which is emptied.
    pub(super) fn cluster(self, folder: &Path, count: usize, flags: &[&str]) -> Result<Cluster> {
        create_empty_folder(folder)?;
        let cluster = match self {
            Self::Chat => Cluster::in_folder(folder, programs::demo_chat_path()?, count)?
                .configure(|_, node| node.command_line.insert(1, "node".to_owned()))
                .with_fixed_ids(),
            Self::Kv => Cluster::in_folder(folder, programs_dir().join("kv"), count)?,
            Self::Documents => Cluster::in_folder(folder, programs_dir().join("documents"), count)?
                .with_fixed_ids(),
        };
        Ok(cluster.with_default_timeouts().with_http().args(flags))
    }

    /// Commits a command for each text, with the text's place as its key, and returns their indexes.
    pub(super) fn commit(self, cluster: &Cluster, texts: &[String]) -> Result<Vec<u64>> {
        let port = cluster[cluster.leader()?].http_port;
        let session = eventually("a session", || call(port, "POST /v1/sessions", ""))?;
        let session = session["session"].as_str().context("no session")?;

        let numbered: Vec<_> = (1..).zip(texts).collect();
        let largest = texts.iter().map(String::len).max().unwrap_or(0);
        let mut indexes = Vec::new();
        for batch in numbered.chunks(((4 << 20) / (largest + 100)).min(500)) {
            let command = |(number, text): &(u64, &String)| {
                let command = self.command(&number.to_string(), text);
                json!({"proposal": format!("{session}.{number}"), "command": command})
            };
            let commands: Vec<_> = batch.iter().map(command).collect();
            let body = json!({"done_below": batch[0].0, "commands": commands}).to_string();

            indexes.extend(eventually("a batch to commit", || {
                let answer = call(port, "POST /v1/batches", &body)?;
                let results = answer["results"].as_array().into_iter().flatten();
                let index = |result: &Value| {
                    result["result"]["index"]
                        .as_u64()
                        .with_context(|| result.to_string())
                };
                results.map(index).collect::<Result<Vec<_>>>()
            })?);
        }
        Ok(indexes)
    }
}

/// Returns the index of an entry of the log, and the text of its [command](Program::command).
pub(super) fn index_and_text(entry: &Value) -> Result<(u64, String)> {
    let command = &entry["command"];
    let text = command["text"]
        .as_str()
        .or(command["Put"]["value"].as_str());
    let parsed = entry["index"].as_u64().zip(text.map(str::to_owned));
    parsed.with_context(|| format!("unexpected entry {entry}"))
}

/// Returns a number from the node's report on itself.
pub(super) fn reported_number(node: &Node, field: &str) -> Result<u64> {
    let value = call(node.http_port, "GET /v1/node", "")?[field].as_u64();
    value.with_context(|| format!("the report has no number `{field}`"))
}
