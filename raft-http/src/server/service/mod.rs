//! `Service`: a whole program around a state machine or actors. [`lifecycle`] has the order of its start and its stop.
//!
//! Invariants:
//! - The program's code runs on threads of its own, so it cannot delay heartbeats or probes.
//! - No log line waits for the reader of the standard error.

mod actor_program;
mod actor_thread;
mod args;
mod failure;
mod flags;
mod lifecycle;
mod program;
mod stderr;

use std::io::{self, IsTerminal as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_actor::service::{Extraction, parse_args, raise_open_files_limit};
use raft_actor::{BytesStateMachine, Config, ConfigArgs, Fatal, Raft};
use tokio::runtime::Runtime;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::server::{Api, HttpConfig, ServeError, Server};
pub use actor_program::ActorProgram;
pub use args::HttpArgs;
pub use failure::exit_code;
use failure::{Failure, error_line, exit_at_start};
use flags::ServiceFlags;
use program::{NodeParts, Program};
pub use stderr::StderrQueue;

/// How long the program's blocking work can delay the exit.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last log lines and the error can delay the exit.
const LOG_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

type Task = Box<dyn FnOnce(Raft) -> BoxFuture<'static, Result<(), Fatal>> + Send>;
type Announcement = Box<dyn FnOnce(raft_actor::NodeId, &Server)>;

#[derive(clap::Parser)]
#[command(
    about = "Runs one node of a cluster, with an HTTP server",
    next_line_help = true
)]
struct ServiceArgs<F: clap::Args> {
    #[command(flatten)]
    own: F,
    #[command(flatten)]
    node: ConfigArgs,
    #[command(flatten)]
    server: HttpArgs,
    #[command(flatten)]
    flags: ServiceFlags,
}

#[derive(clap::Args)]
struct NoFlags;

/// Runs a node and its HTTP server as systemd, Compose and Kubernetes expect.
///
/// Needs the feature `cli`.
///
/// It reads the settings from flags, variables and the file that `--config` names, and logs to the standard error.
/// It raises the process's soft limit of open files to the hard limit.
/// SIGHUP reloads the tokens. SIGTERM and ctrl-c stop the node after a handover.
/// With `--extract`, the program only [writes an earlier state](Extraction) to a file.
///
/// [`run`](Self::run) takes a state machine, and [`run_actors`](Self::run_actors) a program with actors.
///
/// ```no_run
/// # use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl SimpleStateMachine for Counter {
/// #     type Command = u64;
/// #     type Response = ();
/// #     fn apply(&mut self, _: EntryContext, amount: u64) { self.0 += amount; }
/// # }
/// use raft_http::{Api, Service};
///
/// fn main() -> std::process::ExitCode {
///     Service::from_args().run(Counter(0), |_raft| {
///         Api::of::<Counter>().queries(|counter: &Counter, (): ()| counter.0)
///     })
/// }
/// ```
#[must_use = "a service does nothing until you call `run`"]
pub struct Service {
    settings: Result<(Config, HttpConfig), Fatal>,
    /// The parsed settings. They let an error name the flag or the line of the settings file that has a wrong value.
    sources: Option<(ConfigArgs, HttpArgs)>,
    /// What to extract instead of running a node, and to which file.
    extraction: Option<(Extraction, PathBuf)>,
    hooks: Hooks,
}

/// The code that a service runs after its node has started.
#[derive(Default)]
struct Hooks {
    startup: Vec<Task>,
    /// How much of the startup code must succeed before the cluster may switch versions.
    migrations_end: usize,
    tasks: Vec<Task>,
    announce: Option<Announcement>,
}

impl Service {
    /// Reads the settings of the node and the server. After `--help` or an unknown flag, the process exits.
    pub fn from_args() -> Self {
        match parse_args::<ServiceArgs<NoFlags>>() {
            Ok(args) => Self::from_parsed(args).0,
            Err(error) => Self::from_settings(Err(error.into())),
        }
    }

    /// Like [`from_args`](Self::from_args), but also returns your own flags, which work in the settings file too. If
    /// the file has a mistake, the process exits with 2.
    ///
    /// The names of the node's settings and of the server's, such as `--listen` and `--http`, are taken. If you use the name
    /// of a flag for extractions, such as `--from`, the service's own flag becomes `--raft-from`.
    pub fn with_flags<F: clap::Args>() -> (Self, F) {
        let args = parse_args::<ServiceArgs<F>>().unwrap_or_else(|error| exit_at_start(&error));
        Self::from_parsed(args)
    }

    /// Uses these settings, and reads no flags.
    pub fn new(node: Config, http: impl Into<HttpConfig>) -> Self {
        Self::from_settings(Ok((node, http.into())))
    }

    /// Returns the service that `args` describe, and the program's own flags.
    fn from_parsed<F: clap::Args>(args: ServiceArgs<F>) -> (Self, F) {
        let config = args.node.config();
        let http = args.server.config();
        let sources = Some((args.node, args.server));

        let settings = match (config, http) {
            (_, Err(error)) => Err(locate(error, sources.as_ref())),
            (Err(error), _) => Err(error.into()),
            (_, Ok(None)) => Err("--http is missing".into()),
            (Ok(config), Ok(Some(mut http))) => {
                http.access.allows_sql = args.flags.allows_sql;
                Ok((config, http))
            }
        };

        let service = Self {
            sources,
            extraction: args.flags.extraction,
            ..Self::from_settings(settings)
        };
        (service, args.own)
    }

    fn from_settings(settings: Result<(Config, HttpConfig), Fatal>) -> Self {
        Self {
            settings,
            sources: None,
            extraction: None,
            hooks: Hooks::default(),
        }
    }

    /// Changes the node's settings after they were read, for example to add a label.
    pub fn configure(mut self, change: impl FnOnce(Config) -> Config) -> Self {
        self.settings = self.settings.map(|(node, http)| (change(node), http));
        self
    }

    /// Runs the migrations in `code` as [`after_start`](Self::after_start) does, but keeps the cluster from switching to
    /// newer versions until they have succeeded. So if they fail, the old release can still run.
    ///
    /// A new cluster switches first. So does one whose migration raft-actor-sqlite refuses for its version. Other code
    /// that needs the switch belongs in a later `after_start`.
    pub fn migrate<F>(mut self, code: impl FnOnce(Raft) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), Fatal>> + Send + 'static,
    {
        self.hooks.migrations_end = self.hooks.startup.len() + 1;
        self.after_start(code)
    }

    /// Runs `code` when the node has a leader and has caught up. Until the code has finished,
    /// `/readyz`, commands, queries and your own routes answer 503. The routes for operators work meanwhile.
    ///
    /// An error or a panic ends the program. The exit code is 2, or 1 if the node has lost its leader meanwhile.
    pub fn after_start<F>(mut self, code: impl FnOnce(Raft) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), Fatal>> + Send + 'static,
    {
        self.hooks
            .startup
            .push(Box::new(|raft| Box::pin(code(raft))));
        self
    }

    /// Runs `task` on every node, once the code from [`after_start`](Self::after_start) has finished. The task is
    /// dropped when the service stops. An error or a panic ends the program with the exit code 1.
    pub fn task<F>(mut self, task: impl FnOnce(Raft) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), Fatal>> + Send + 'static,
    {
        self.hooks.tasks.push(Box::new(|raft| Box::pin(task(raft))));
        self
    }

    /// Calls `announce` with the node's id when the server begins to answer clients, for example to publish its URL.
    /// The service handles no signals during the call, so do anything that can block on another thread.
    pub fn on_serving(
        mut self,
        announce: impl FnOnce(raft_actor::NodeId, &Server) + 'static,
    ) -> Self {
        self.hooks.announce = Some(Box::new(announce));
        self
    }

    /// Starts the node with `machine`, and serves what `api` returns until the node ends or a signal stops it. Returns
    /// 0, or prints the error and returns its [exit code](raft_actor::service::exit_code).
    ///
    /// `RUST_LOG` selects the log lines. If 4,096 lines wait for the standard error, further ones are dropped and counted.
    /// Waiting lines are also lost if your code calls `process::exit`.
    /// To log in another way, install your subscriber before this call.
    ///
    /// # Panics
    /// If it is called inside an async runtime. A program with its own runtime uses [`raft_actor::service`].
    #[must_use = "return the exit code from `main`"]
    pub fn run(self, machine: impl BytesStateMachine, api: impl FnOnce(&Raft) -> Api) -> ExitCode {
        self.run_program(Program::Machine(NodeParts {
            machine: Some(Box::new(machine)),
            api: Box::new(api),
        }))
    }

    /// Like [`run`](Self::run), but for a program with actors. `code` runs in an actix system on a thread of its own. It
    /// [starts the node](ActorProgram::start), and then its actors and servers.
    ///
    /// ```no_run
    /// # use actix::prelude::*;
    /// # struct Printer;
    /// # impl Actor for Printer { type Context = Context<Self>; }
    /// # impl Handler<Delivered> for Printer {
    /// #     type Result = ();
    /// #     fn handle(&mut self, _: Delivered, _: &mut Context<Self>) {}
    /// # }
    /// # impl Handler<Compacted> for Printer {
    /// #     type Result = ();
    /// #     fn handle(&mut self, _: Compacted, _: &mut Context<Self>) {}
    /// # }
    /// use raft_actor::{Compacted, Delivered, Subscribe};
    /// use raft_http::{Api, Service};
    ///
    /// fn main() -> std::process::ExitCode {
    ///     Service::from_args().run_actors(async |program| {
    ///         let raft = program.start(|_| Api::of_commands::<String>()).await;
    ///         let printer = Printer.start();
    ///         let subscribe = Subscribe::from_start(printer.clone().recipient::<Delivered>());
    ///         // An operator can limit the log with `--retention-entries`, so every service must handle a compaction.
    ///         raft.send(subscribe.or_compacted(printer.recipient::<Compacted>())).await??;
    ///         Ok(())
    ///     })
    /// }
    /// ```
    ///
    /// The service is ready when `code` returns `Ok`, or awaits
    /// [`ready_until_shutdown`](ActorProgram::ready_until_shutdown). The system keeps running until the node has stopped.
    /// A panic in an actor ends only that actor, so let `code` watch [`Subscription::ended`](raft_actor::Subscription::ended).
    ///
    /// A blocked actor delays neither the node nor its health checks. The part of `code` before the node's start also runs
    /// for `--extract`, so it should open no ports. After SIGTERM or ctrl-c, the library's HTTP server closes first, then
    /// `code` has 10 s to return, then the node stops, and the actors end last.
    ///
    /// | event | exit code |
    /// |---|---|
    /// | `code` fails or panics before the service is ready. | 2, or 1 if the node has lost its leader meanwhile |
    /// | `code` fails or panics later. | 1 |
    /// | The program calls `System::stop`. Its cursors then keep their last saved positions. | 0, or 1 after `stop_with_code` with another code |
    ///
    /// If the node has failed, its own error and exit code take precedence. With `panic = "abort"`, any panic ends the
    /// process at once.
    ///
    /// # Panics
    /// If it is called inside an async runtime. So do not put `#[actix::main]` on `main`.
    #[must_use = "return the exit code from `main`"]
    pub fn run_actors<F>(self, code: impl FnOnce(ActorProgram) -> F + Send + 'static) -> ExitCode
    where
        F: Future<Output = Result<(), Fatal>> + 'static,
    {
        self.run_program(Program::Actors(Box::new(|program| Box::pin(code(program)))))
    }

    fn run_program(self, program: Program<'_>) -> ExitCode {
        raise_open_files_limit();

        // An extraction repeats old commands, whose log lines would only mislead.
        let level = if self.extraction.is_some() {
            LevelFilter::OFF
        } else {
            LevelFilter::INFO
        };
        let filter = EnvFilter::builder().with_default_directive(level.into());

        let stderr = StderrQueue::start().unwrap_or_else(|error| exit_at_start(&error));
        let writer = stderr.clone();
        let log = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .with_ansi(io::stderr().is_terminal())
            .with_env_filter(filter.from_env_lossy());
        if log.try_init().is_ok() {
            stderr.clone().guard_panic_hook();
        }

        let run = || match &self.extraction {
            Some((extraction, file)) => program.extract(extraction, file),
            None => {
                let runtime = Runtime::new().map_err(Failure::of)?;
                let result = actix::System::new().block_on(self.serve(runtime.handle(), program));
                runtime.shutdown_timeout(TASK_EXIT_TIMEOUT);
                result
            }
        };

        let (code, last_line) = match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(())) => (Ok(ExitCode::SUCCESS), String::new()),
            Ok(Err(Failure(code, error))) => (Ok(code), error_line(error.as_ref())),
            Err(panic) => (Err(panic), String::new()),
        };
        stderr.drain(last_line, LOG_EXIT_TIMEOUT);
        code.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// Adds the flag, or the line of the settings file, that has caused `error`.
fn locate(error: ServeError, sources: Option<&(ConfigArgs, HttpArgs)>) -> Fatal {
    if let Some((node, server)) = sources
        && let Some(flag) = server.flag_of(&error)
    {
        let source = node.source_of_flag(flag);
        return format!("{source}: {error}").into();
    }
    error.into()
}
