//! The commands for a running cluster, which use its HTTP routes.
//!
//! Invariants:
//! - Text from a server is printed only through [`printable`], or as JSON.
//! - A change is sent to one node, once. If it fails, the error says whether it had an effect.
//! - If the URLs belong to different clusters, only `status` and `watch` continue.

mod args;
mod backup;
mod compare;
mod cursors;
mod nodes;
mod secrets;
mod shorten;
mod sql;
mod status;
mod upgrade;
mod warnings;

use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use raft_core::NodeId;
use raft_http::wire::{ClusterReport, Code, Effect, Json, MemberReport};
use raft_http::{Client, ClientError, Method};
use serde_json::{Value, json};

pub(crate) use args::{ClusterCommand, NodeArgs};

use self::nodes::Candidates;
use crate::member_arg::MemberArg;
use crate::out::{Exit, Out};
use crate::text;

/// The timeout for a change, which is longer than a node needs for any change. Adding a member can take a minute.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for a snapshot or a backup. Writing a large state takes a long time.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(1);

/// What to do with a running cluster. `members`, `snapshot` and `backup` also have a form for data folders.
pub(crate) enum Task {
    Cluster(ClusterCommand),
    Members,
    Snapshot,
    ShortenLog { yes: bool },
    Backup { file: PathBuf, stale: bool },
    WaitForSecret { file: PathBuf, timeout: Duration },
}

/// A request that has failed, or could not be made.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    message: String,
    code: Option<Code>,
    effect: Effect,
    pub(crate) exit: Exit,
}

impl Failure {
    fn new(exit: Exit, message: impl ToString) -> Self {
        Self {
            message: printable(&message.to_string()),
            code: None,
            effect: Effect::None,
            exit,
        }
    }

    fn usage(message: impl ToString) -> Self {
        Self::new(Exit::NotDone, message)
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "error": self.message, "code": self.code, "effect": self.effect })
    }

    /// Whether a node has answered that the request is wrong or not allowed, so that waiting does not help.
    fn is_rejection(&self) -> bool {
        self.code.is_some_and(|code| code.status() < 500)
    }

    /// Appends a sentence about the outcome of the request to the message.
    fn with_outcome(mut self, outcome: &str) -> Self {
        self.message = format!("{}. {outcome}", self.message.trim_end_matches('.'));
        self
    }

    fn of_change(self) -> Self {
        let outcome = match self.effect {
            Effect::None => "Nothing was changed.",
            _ => "It may still take effect: check with `raftctl status` before you repeat it.",
        };
        self.with_outcome(outcome)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let advice = match error.code() {
            Some(Code::Unauthenticated) => {
                " (set --token-file or RAFTCTL_TOKEN, or --cert and --key)"
            }
            Some(Code::NoHealthyQuorum) => " with --force",
            Some(Code::NotAMember) => " (`raftctl members` lists the ids)",
            _ => "",
        };
        let exit = if error.code() == Some(Code::Invalid) {
            Exit::NotDone
        } else {
            Exit::Bad
        };
        Self {
            code: error.code(),
            effect: error.effect(),
            ..Self::new(exit, format_args!("{error}{advice}"))
        }
    }
}

/// Escapes everything that a terminal would not show as text.
fn printable(text: &str) -> String {
    text::preview(text.as_bytes(), None)
}

pub(crate) fn run(args: &NodeArgs, task: Task, out: &mut Out) -> anyhow::Result<Exit> {
    let nodes = args.clients()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let exit = runtime.block_on(async {
        match task {
            Task::Cluster(command) => run_command(&nodes, command, out).await,
            Task::Members => status::members(&nodes, out).await,
            Task::Snapshot => on_each_node(&nodes, "/v1/node/snapshot", out)
                .await
                .map(|_| Exit::Good),
            Task::ShortenLog { yes } => shorten::run(&nodes, yes, out).await,
            Task::Backup { file, stale } => backup::backup(&nodes, &file, stale, out).await,
            Task::WaitForSecret { file, timeout } => {
                secrets::wait_for(&nodes, &file, timeout, out).await
            }
        }
    });

    // Dropping the runtime would wait for a name lookup that hangs.
    runtime.shutdown_background();
    exit
}

async fn run_command(
    nodes: &[Client],
    command: ClusterCommand,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let choose = async || {
        let candidates = Candidates::find(nodes).await.map_err(Failure::of_change)?;
        Ok::<_, Failure>(candidates.ready())
    };
    let update =
        async |member: MemberArg, how: args::ChangeArgs, body: &dyn Fn(String) -> Value| {
            let node = choose().await?;
            let body = body(resolve(node, &member).await?);
            let path = format!("/v1/members?dry_run={}&force={}", how.dry_run, how.force);
            send(node, Method::PATCH, &path, Some(body), CHANGE_TIMEOUT).await
        };

    let answer = match command {
        ClusterCommand::Status { fail_on } => return status::status(nodes, fail_on, out).await,
        ClusterCommand::Watch => return status::watch(nodes, out).await,
        ClusterCommand::Compare(args) => return compare::run(nodes, &args, out).await,
        ClusterCommand::Cursors(args) => return cursors::run(nodes, &args, out).await,
        ClusterCommand::Sql(args) => return sql::run(nodes, &args, out).await,
        ClusterCommand::Upgrade => return upgrade::run(nodes, out).await,
        ClusterCommand::Add {
            address,
            learner,
            dry_run,
        } => {
            let path = format!("/v1/members?dry_run={dry_run}");
            let body = json!({ "address": address, "learner": learner });
            let node = choose().await?;
            send(node, Method::POST, &path, Some(body), CHANGE_TIMEOUT).await
        }
        ClusterCommand::Remove { id, how } => {
            update(id, how, &|id| json!({ "remove": [id] })).await
        }
        ClusterCommand::Promote { id, how } => {
            update(id, how, &|id| json!({ "promote": [id] })).await
        }
        ClusterCommand::Demote { id, how } => {
            update(id, how, &|id| json!({ "demote": [id] })).await
        }
        ClusterCommand::Priority { id, priority, how } => {
            update(id, how, &|id| json!({ "priority": { id: priority } })).await
        }
        ClusterCommand::Transfer { id, dry_run } => {
            let node = choose().await?;
            let to = match id {
                Some(member) => Some(resolve(node, &member).await?),
                None => None,
            };
            let path = format!("/v1/leader?dry_run={dry_run}");
            let body = json!({ "to": to });
            send(node, Method::POST, &path, Some(body), CHANGE_TIMEOUT).await
        }
    };

    print_answer(&answer?, out)?;
    Ok(Exit::Good)
}

/// Returns the id of `member`. An address is looked up on `node`, which requires the `read` permission.
async fn resolve(node: &Client, member: &MemberArg) -> Result<String, Failure> {
    let mut members = Vec::new();
    if let MemberArg::Address(_) = member {
        let node = node.with_timeout(nodes::ANSWER_TIMEOUT);
        let report = node
            .call::<ClusterReport>(Method::GET, "/v1/cluster", None)
            .await
            .map_err(|error| Failure::from(error).of_change())?;
        let known = |member: MemberReport| Some((NodeId(member.id.parse().ok()?), member.address));
        members.extend(report.members.into_iter().filter_map(known));
    }

    let id = member.resolve(&members).map_err(|error| Failure {
        code: Some(Code::NotAMember),
        ..Failure::new(Exit::Bad, error).of_change()
    })?;
    Ok(id.to_string())
}

/// Sends a request that changes something.
async fn send(
    node: &Client,
    method: Method,
    path: &str,
    body: Option<Value>,
    timeout: Duration,
) -> Result<Value, Failure> {
    let body = body
        .map(|body| Json::new(&body))
        .transpose()
        .map_err(Failure::usage)?;
    node.with_timeout(timeout)
        .call(method, path, body.as_ref())
        .await
        .map_err(|error| Failure::from(error).of_change())
}

fn print_answer(answer: &Value, out: &mut Out) -> anyhow::Result<()> {
    out.json(|| answer.clone())?;
    out.line(printable(answer["summary"].as_str().unwrap_or("Done.")))?;
    out.finish()
}

/// Sends a request to each node in turn, and continues if one fails. Returns the answers if all succeed.
async fn on_each_node(nodes: &[Client], path: &str, out: &mut Out) -> anyhow::Result<Vec<Value>> {
    // Other failures are reported for each node.
    if nodes.len() > 1
        && let Err(failure) = Candidates::find(nodes).await
        && failure.code == Some(Code::OtherCluster)
    {
        return Err(failure.of_change().into());
    }

    let mut answers = Vec::new();
    let mut failures = Vec::new();
    for node in nodes {
        let answer = match Candidates::find(slice::from_ref(node)).await {
            Ok(_) => send(node, Method::POST, path, None, SNAPSHOT_TIMEOUT).await,
            Err(failure) => Err(failure.of_change()),
        };
        match answer {
            Ok(mut answer) => {
                if let Some(fields) = answer.as_object_mut() {
                    fields.insert("url".to_owned(), node.url().into());
                }
                print_answer(&answer, out)?;
                answers.push(answer);
            }
            Err(failure) if nodes.len() == 1 => return Err(failure.into()),
            Err(failure) => {
                eprintln!("raftctl: {failure}");
                failures.push(node.url());
            }
        }
    }

    let done = answers.len();
    let failures = failures.join(", ");
    anyhow::ensure!(
        done == nodes.len(),
        "done on {done} of {} nodes: repeat the command for {failures}",
        nodes.len()
    );
    Ok(answers)
}
