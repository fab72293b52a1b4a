//! `demo-chat demo`: this process is node 1, and runs nodes 2 and 3 as child processes that the user can kill and restart.
//!
//! Invariants:
//! - The children end when this process does, even after SIGKILL: it holds the only other end of their standard input.
//! - The data of an earlier demo is deleted only with `--fresh`.
//! - Node 1 serves the page, so it cannot be killed here, and it gives up the leadership whenever another node can lead.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use actix::Addr;
use raft_actor::members::{ChangeMembership, Role, TransferLeadership};
use raft_actor::messages::GetStatus;
use raft_actor::{NodeId, RaftActor};
use raft_http::axum::{Router, extract::Path, response::IntoResponse, routing};
use raft_http::wire::{Code, Problem};
use serde_json::json;

use crate::platform::create_private_file;

/// The end of an error about a port.
pub(crate) const PORT_ADVICE: &str =
    ". Choose other ports with --port, or with PORT= for make demo";
/// The environment variable with the command that starts afresh, which `make demo` sets.
const FRESH_COMMAND_VARIABLE: &str = "DEMO_CHAT_FRESH_COMMAND";
const CHILDREN: [NodeId; 2] = [NodeId(2), NodeId(3)];
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What the user does to a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    Kill,
    Restart,
}

/// The three nodes of the demo.
#[derive(Debug)]
pub(crate) struct Demo {
    program: PathBuf,
    folder: PathBuf,
    ports: [u16; 3],
    /// Whether the start deletes the data of an earlier demo.
    is_fresh: bool,
    /// Whether the start has found and kept such data.
    is_continued: AtomicBool,
    /// The children that were not killed. They can have ended by themselves.
    children: Mutex<BTreeMap<NodeId, Child>>,
    /// Node 1, once it has started.
    raft: OnceLock<Addr<RaftActor>>,
}

impl Demo {
    /// Starts nothing yet. The nodes use `port`, which must be at most 65533, and the next two.
    pub(crate) fn new(folder: PathBuf, port: u16, is_fresh: bool) -> io::Result<Self> {
        Ok(Self {
            program: std::env::current_exe()?,
            folder,
            ports: [port, port + 1, port + 2],
            is_fresh,
            is_continued: AtomicBool::new(false),
            children: Mutex::default(),
            raft: OnceLock::new(),
        })
    }

    /// Returns the command line of a node, without the program.
    pub(crate) fn arguments(&self, id: NodeId) -> Vec<OsString> {
        let [a, b, c] = self.ports;
        let peers = format!("1=127.0.0.1:{a},2=127.0.0.1:{b},3=127.0.0.1:{c}");
        let words = ["node", "--id", &id.to_string(), "--peers", &peers, "--data"];

        let mut arguments = Vec::from(words.map(OsString::from));
        arguments.push(self.path(id, "").into());
        if !CHILDREN.contains(&id) {
            // Node 1 should lose the first election, which takes place before the priorities are set.
            arguments.push("--election-timeout-max=1500ms".into());
        }
        arguments
    }

    fn path(&self, id: NodeId, extension: &str) -> PathBuf {
        self.folder.join(format!("node{id}{extension}"))
    }

    fn children(&self) -> MutexGuard<'_, BTreeMap<NodeId, Child>> {
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the children. It checks the ports first, so that it deletes no data of a demo that still runs.
    pub(crate) fn start(&self) -> Result<(), String> {
        for port in self.ports {
            TcpListener::bind(("127.0.0.1", port))
                .map_err(|error| format!("cannot listen on port {port}: {error}{PORT_ADVICE}"))?;
        }

        let unusable = |error| format!("cannot use the folder {}: {error}", self.folder.display());
        fs::create_dir_all(&self.folder).map_err(unusable)?;
        for data in [1, 2, 3].map(|id| self.path(NodeId(id), "")) {
            if !data.exists() {
                continue;
            }
            if self.is_fresh {
                fs::remove_dir_all(data).map_err(unusable)?;
            } else {
                self.is_continued.store(true, Ordering::Relaxed);
            }
        }

        for id in CHILDREN {
            self.control_process(Control::Restart, id)
                .map_err(|problem| problem.detail)?;
        }
        Ok(())
    }

    /// Says how to start afresh, if the start has kept the data of an earlier demo.
    pub(crate) fn continuation_notice(&self) -> Option<String> {
        if !self.is_continued.load(Ordering::Relaxed) {
            return None;
        }

        let remedy = match std::env::var(FRESH_COMMAND_VARIABLE) {
            Ok(command) => format!("run: {command}"),
            Err(_) => "add --fresh".to_owned(),
        };
        Some(format!(
            "This demo continues an earlier chat. To delete that chat and start afresh, {remedy}"
        ))
    }

    /// Kills the children, and waits until their ports are free.
    pub(crate) fn stop(&self) {
        for id in CHILDREN {
            let _ = self.control_process(Control::Kill, id);
        }
    }

    /// Connects the demo to node 1, which has started, and keeps the leadership away from that node.
    pub(crate) fn attach(&self, raft: &Addr<RaftActor>) {
        let raft = self.raft.get_or_init(|| raft.clone());
        actix::spawn(avoid_leading(raft.clone()));
    }

    /// Kills or restarts a child for the user. A removed node is not restarted, because the cluster would reject it.
    pub(crate) async fn control(
        self: Arc<Self>,
        control: Control,
        id: NodeId,
    ) -> Result<(), Box<Problem>> {
        if !CHILDREN.contains(&id) {
            return Err(not_a_child().into());
        }
        if control == Control::Restart && self.is_removed(id).await {
            let detail = format!(
                "node {id} was removed from the cluster, and cannot join again with its old data"
            );
            return Err(Problem::new(Code::NotAMember, detail).into());
        }

        tokio::task::spawn_blocking(move || self.control_process(control, id))
            .await
            .map_err(|error| Problem::new(Code::Internal, error))?
    }

    async fn is_removed(&self, id: NodeId) -> bool {
        let Some(raft) = self.raft.get() else {
            return false;
        };
        raft.send(GetStatus)
            .await
            .is_ok_and(|status| status.configuration.has_departed(id))
    }

    /// Kills or starts a child, unless it already is in the requested state. This blocks until a killed process has
    /// ended.
    fn control_process(&self, control: Control, id: NodeId) -> Result<(), Box<Problem>> {
        let failed = |error: io::Error| {
            let detail = format!("cannot start or kill node {id}: {error}");
            Problem::new(Code::Internal, detail)
        };

        let mut children = self.children();
        match control {
            Control::Kill => {
                if let Some(mut child) = children.remove(&id) {
                    child.kill().map_err(failed)?;
                    child.wait().map_err(failed)?;
                }
            }
            Control::Restart if children.get_mut(&id).is_some_and(is_running) => {}
            Control::Restart => {
                let child = self.spawn(id).map_err(failed)?;
                children.insert(id, child);
            }
        }

        Ok(())
    }

    fn spawn(&self, id: NodeId) -> io::Result<Child> {
        // Only node 1 has an HTTP server.
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"RAFT_HTTP") {
                command.env_remove(name);
            }
        }

        command
            .args(self.arguments(id))
            .args(["--plain", "--supervised"])
            .stdin(Stdio::piped())
            .stdout(create_private_file(&self.path(id, ".out"))?)
            .stderr(create_private_file(&self.path(id, ".log"))?)
            .spawn()
    }

    /// Lists the children as JSON. One that has ended by itself has an `error`, which is the last line of its log.
    fn list(&self) -> impl IntoResponse + use<> {
        let nodes = CHILDREN.map(|id| {
            let running = self.children().get_mut(&id).map(is_running);
            let has_ended = running == Some(false);
            let error = has_ended.then(|| {
                let log = fs::read_to_string(self.path(id, ".log")).unwrap_or_default();
                log.lines()
                    .last()
                    .and_then(|line| line.strip_prefix("demo-chat: "))
                    .unwrap_or("its process has ended")
                    .to_owned()
            });
            json!({"id": id.to_string(), "running": running == Some(true), "error": error})
        });

        let headers = [
            ("content-type", "application/json"),
            ("cache-control", "no-store"),
        ];
        (headers, json!({ "nodes": nodes }).to_string())
    }

    /// Returns the routes for the buttons of the page: `DELETE` kills a node, and `PUT` restarts it. All return the list.
    pub(crate) fn routes(self: &Arc<Self>) -> Router {
        let handler = |control| {
            let demo = Arc::clone(self);
            move |Path(id): Path<String>| async move {
                let id = id.parse().map_err(|_| not_a_child())?;
                match Arc::clone(&demo).control(control, NodeId(id)).await {
                    Ok(()) => Ok(demo.list()),
                    Err(problem) => Err(*problem),
                }
            }
        };
        let one = routing::delete(handler(Control::Kill)).put(handler(Control::Restart));

        let demo = Arc::clone(self);
        Router::new()
            .route("/v1/demo/nodes", routing::get(async move || demo.list()))
            .route("/v1/demo/nodes/{id}", one)
    }
}

fn is_running(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

fn not_a_child() -> Problem {
    Problem::new(
        Code::Invalid,
        "only nodes 2 and 3 can be killed and restarted",
    )
}

/// Keeps the leadership away from node 1, until that node ends.
async fn avoid_leading(raft: Addr<RaftActor>) {
    let mut has_priorities = false;
    while let Ok(status) = raft.send(GetStatus).await {
        if status.role == Role::Leader {
            // Node 1 can win an early election, which ignores the priorities. It can also win an election in which the
            // other nodes lack entries. The priorities alone would move the leadership to a restarted node only after
            // seconds.
            let _ = raft.send(TransferLeadership { to: None }).await;
        } else if status.leader.is_some() && !has_priorities {
            let mut change = ChangeMembership::new();
            for id in CHILDREN {
                // An earlier run of the demo can have removed the node.
                if !status.configuration.has_departed(id) {
                    change = change.priority(id, 1);
                }
            }
            has_priorities = matches!(raft.send(change).await, Ok(Ok(_)));
        }

        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
    }
}

/// Ends this process, which is a child, when its parent has ended.
pub(crate) fn end_with_parent() {
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        // `std::process::exit` would destroy RocksDB's global objects, and the running node would then abort.
        signal_hook::low_level::exit(0);
    });
}
