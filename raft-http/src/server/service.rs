//! `Service`: a whole program around a state machine.
//!
//! Invariants:
//! - The server listens before the node starts. So `/livez` answers, and a wrong address fails before the node joins.
//! - A node that has started is always shut down before the process exits, so that a leader hands over. That
//!   includes a panic in the program's code.
//! - The server stops before the node, so that running requests can finish their writes.
//! - The program's code runs on threads of its own, so it cannot delay heartbeats or probes.
//! - No log line waits for the reader of the standard error.

use std::io::{self, IsTerminal as _, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use raft_actor::service::{Extraction, Signals, exit_code, parse_args, with_cleanup};
use raft_actor::{BytesStateMachine, Config, ConfigArgs, ConfigArgsError, Fatal, NotReady, Raft};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinSet;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::{Api, HttpArgs, HttpConfig, ServeError, Server, ServiceFlags, StderrQueue};

/// The exit code that tells a supervisor not to restart the program.
const CANNOT_START: u8 = 2;
const READINESS_INTERVAL: Duration = Duration::from_millis(20);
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
/// SIGHUP reloads the tokens. SIGTERM and ctrl-c stop the node after a handover. The API is [strict](Api::strict).
/// With `--extract`, the program only [writes an earlier state](Extraction) to a file.
///
/// ```no_run
/// # use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl SimpleStateMachine for Counter {
/// #     type Command = u64;
/// #     type Response = ();
/// #     fn apply(&mut self, _: EntryContext, amount: u64) -> Result<(), ApplyError> { Ok(self.0 += amount) }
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
            Ok(args) => {
                Self::from_parsed(args.node.config(), args.node, args.server).flags(args.flags)
            }
            Err(error) => Self::from_settings(Err(error.into())),
        }
    }

    /// Like [`from_args`](Self::from_args), but also returns your own flags, which work in the settings file too. If
    /// the file has a mistake, the process exits with 2.
    pub fn with_flags<F: clap::Args>() -> (Self, F) {
        let args = parse_args::<ServiceArgs<F>>().unwrap_or_else(|error| exit_at_start(&error));
        let service =
            Self::from_parsed(args.node.config(), args.node, args.server).flags(args.flags);
        (service, args.own)
    }

    /// Uses these settings, and reads no flags.
    pub fn new(node: Config, http: impl Into<HttpConfig>) -> Self {
        Self::from_settings(Ok((node, http.into())))
    }

    /// Opens the program's own routes to any host. This exists for the example `kv`, whose earlier versions did so.
    #[doc(hidden)]
    pub fn with_open_routes(config: Config, node: ConfigArgs, server: HttpArgs) -> Self {
        let mut service = Self::from_parsed(Ok(config), node, server);
        service.settings = service
            .settings
            .map(|(node, http)| (node, http.keep_own_routes_open()));
        service
    }

    /// Adopts the flags that only a service has. The example `kv` parses its own command line, so it calls this itself.
    #[doc(hidden)]
    pub fn flags(mut self, flags: ServiceFlags) -> Self {
        if let Ok((_, http)) = &mut self.settings {
            http.access.allows_sql = flags.allows_sql;
        }
        self.extraction = flags.extraction;
        self
    }

    fn from_parsed(
        config: Result<Config, ConfigArgsError>,
        node: ConfigArgs,
        server: HttpArgs,
    ) -> Self {
        let http = server.config();
        let sources = Some((node, server));
        let settings = match (config, http) {
            (_, Err(error)) => Err(locate(error, sources.as_ref())),
            (Err(error), _) => Err(error.into()),
            (_, Ok(None)) => Err("--http is missing".into()),
            (Ok(config), Ok(Some(http))) => Ok((config, http)),
        };

        Self {
            sources,
            ..Self::from_settings(settings)
        }
    }

    fn from_settings(settings: Result<(Config, HttpConfig), Fatal>) -> Self {
        Self {
            settings,
            sources: None,
            extraction: None,
            startup: Vec::new(),
            migrations_end: 0,
            tasks: Vec::new(),
            announce: None,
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
        self.migrations_end = self.startup.len() + 1;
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
        self.startup.push(Box::new(|raft| Box::pin(code(raft))));
        self
    }

    /// Runs `task` on every node, once the code from [`after_start`](Self::after_start) has finished. The task is
    /// dropped when the service stops. An error or a panic ends the program with the exit code 1.
    pub fn task<F>(mut self, task: impl FnOnce(Raft) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), Fatal>> + Send + 'static,
    {
        self.tasks.push(Box::new(|raft| Box::pin(task(raft))));
        self
    }

    /// Calls `announce` with the node's id when the server begins to answer clients, for example to publish its URL.
    /// The service handles no signals during the call, so do anything that can block on another thread.
    pub fn on_serving(
        mut self,
        announce: impl FnOnce(raft_actor::NodeId, &Server) + 'static,
    ) -> Self {
        self.announce = Some(Box::new(announce));
        self
    }

    /// Starts the node with `machine`, and serves what `api` returns until the node ends or a signal stops it. Returns
    /// 0, or prints the error and returns its [exit code](exit_code).
    ///
    /// `RUST_LOG` selects the log lines. If 4,096 lines wait for the standard error, further ones are dropped and counted.
    /// To log in another way, install your subscriber before this call.
    ///
    /// # Panics
    /// If it is called inside an async runtime. A program with its own runtime uses [`raft_actor::service`].
    #[must_use = "return the exit code from `main`"]
    pub fn run(self, machine: impl BytesStateMachine, api: impl FnOnce(&Raft) -> Api) -> ExitCode {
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
            Some((extraction, file)) => {
                let extracted = with_cleanup(file, || Ok(extraction.write(machine, file)?))
                    .map_err(|error| Failure(ExitCode::FAILURE, error))?;
                let _ = writeln!(io::stdout(), "{extracted}");
                Ok(())
            }
            None => {
                let runtime = Runtime::new().map_err(Failure::of)?;
                let result =
                    actix::System::new().block_on(self.serve(runtime.handle(), machine, api));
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

    async fn serve(
        self,
        runtime: &Handle,
        machine: impl BytesStateMachine,
        api: impl FnOnce(&Raft) -> Api,
    ) -> Result<(), Failure> {
        let mut signals = Signals::listen().map_err(Failure::of)?;
        let (mut config, http) = self.settings.map_err(Failure::at_start)?;
        if self.migrations_end > 0 {
            config = config.hold_upgrade();
        }

        let server = Server::bind(http)
            .map_err(|error| Failure::at_start(locate(error, self.sources.as_ref())))?;
        let raft = tokio::select! {
            raft = Raft::start_in_system(config, machine) => raft.map_err(Failure::of)?,
            () = signals.wait_for_shutdown(|| server.reload()) => return Ok(()),
        };

        let program = async {
            let is_preparing = &server.shared.is_preparing;
            is_preparing.store(!self.startup.is_empty(), Ordering::Release);
            let api = {
                let _context = runtime.enter();
                api(&raft).strict()
            };
            server.attach(&raft, api).await.map_err(Failure::of)?;

            for (count, code) in (1..).zip(self.startup) {
                run_when_ready(code, &raft, runtime).await?;
                if count == self.migrations_end {
                    raft.release_upgrade().await.map_err(Failure::of)?;
                }
            }

            is_preparing.store(false, Ordering::Release);
            tracing::info!("serving clients at {}", server.url());
            if let Some(announce) = self.announce
                && let Ok(node) = server.shared.node()
            {
                announce(node.id, &server);
            }

            run_tasks(self.tasks, &raft, runtime)
                .await
                .map_err(|error| Failure(ExitCode::FAILURE, error))
        };

        let running = async {
            tokio::select! {
                () = signals.wait_for_shutdown(|| server.reload()) => Ok(()),
                _ = raft.ended() => Ok(()),
                // The program's calls fail when the node leaves the cluster, which is not a failure of the program.
                Err(failure) = program => match raft.health().await.map(|health| health.why) {
                    Err(_) | Ok(Some(NotReady::ShuttingDown)) => Ok(()),
                    _ => Err(failure),
                },
            }
        };

        let result = AssertUnwindSafe(running).catch_unwind().await;
        server.shutdown().await;
        let ended = raft.shutdown().await;

        let result = result.unwrap_or_else(|panic| resume_unwind(panic));
        ended.map_err(Failure::of)?;
        result
    }
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// The exit code of a service, and its reason.
struct Failure(ExitCode, Fatal);

impl Failure {
    fn of(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self(exit_code(&error), error.into())
    }

    fn at_start(error: Fatal) -> Self {
        Self(CANNOT_START.into(), error)
    }
}

async fn run_when_ready(code: Task, raft: &Raft, runtime: &Handle) -> Result<(), Failure> {
    let is_ready = async || raft.health().await.is_ok_and(|health| health.ready);
    while !is_ready().await {
        tokio::time::sleep(READINESS_INTERVAL).await;
    }

    let term = async || raft.status().await.map(|status| status.term);
    let first_term = term().await;
    match run_tasks(vec![code], raft, runtime).await {
        Ok(()) => Ok(()),
        Err(error) if is_ready().await && term().await == first_term => {
            Err(Failure::at_start(error))
        }
        Err(error) => Err(Failure(ExitCode::FAILURE, error)),
    }
}

/// Runs `tasks` until all have finished or one has failed. Dropping the future cancels them.
async fn run_tasks(tasks: Vec<Task>, raft: &Raft, runtime: &Handle) -> Result<(), Fatal> {
    let mut running = JoinSet::new();
    for task in tasks {
        let raft = raft.clone();
        running.spawn_on(async { task(raft).await }, runtime);
    }

    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(())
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

fn exit_at_start(error: &dyn std::error::Error) -> ! {
    let _ = io::stderr().write_all(error_line(error).as_bytes());
    std::process::exit(CANNOT_START.into())
}

fn error_line(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        if !text.contains(&cause.to_string()) {
            text += &format!(": {cause}");
        }
    }
    format!("Error: {text}\n")
}
