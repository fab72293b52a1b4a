//! Manages the lifecycle of the replica: startup, status polling, signals, shutdown and the exit code. A
//! [client](crate::remote) takes the place of the replica in `demo-chat connect`.

use std::error::Error;
use std::future::Future;
use std::io::{self, IsTerminal as _};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::{Addr, MailboxError, Recipient};
use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use raft_actor::messages::{GetReport, GetStatus};
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::{
    ClusterReport, Committed, Compacted, Config, DeliveredBatch, NodeFailure, NodeId, Propose,
    ProposeError, RaftActor, Shutdown, StartError, Subscribe, WaitForEnd,
};
use raft_http::wire::Code;
use raft_http::{Api, HttpConfig, Right, Server};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use crate::args::{Mode, Start};
use crate::chat::{Message, MessageCodec, describe_too_long};
use crate::demo::{self, Control, Demo};
use crate::platform::{Signals, UnixSignal};
use crate::remote::{Connection, Remote};
use crate::status;
use crate::wish::{self, Said, Wish};

/// The timeout for a status request.
const STATUS_MAX: Duration = Duration::from_secs(1);
/// How long a shutdown may take.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);
/// A signal within this time after the first signal counts as a repetition, and does not interrupt the shutdown. For
/// example, `timeout` signals the program and then its process group, and a key that is held down repeats itself.
const REPETITION: Duration = Duration::from_secs(1);

type Future0<T> = Pin<Box<dyn Future<Output = T>>>;

/// The exit code and the final message of the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    pub(crate) code: i32,
    /// The last line to write to the standard error.
    pub(crate) message: Option<String>,
}

impl Exit {
    /// The node shut down on request.
    pub(crate) fn clean() -> Self {
        Self {
            code: 0,
            message: None,
        }
    }

    /// The user typed `/leave`.
    pub(crate) fn left() -> Self {
        Self {
            code: 0,
            message: Some("this node has left the cluster".into()),
        }
    }

    /// The node could not start, or the cluster rejected it.
    pub(crate) fn failed_start(message: impl Into<String>) -> Self {
        Self {
            code: 2,
            message: Some(message.into()),
        }
    }

    /// The node was permanently removed from its cluster.
    pub(crate) fn departed(message: impl Into<String>) -> Self {
        Self {
            code: 3,
            message: Some(message.into()),
        }
    }

    /// The node failed, and a restart can help.
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self {
            code: 1,
            message: Some(message.into()),
        }
    }

    /// Adds `advice` to the message of a failure that another start would repeat.
    pub(crate) fn with_advice(mut self, advice: Option<String>) -> Self {
        if matches!(self.code, 2 | 3)
            && let Some(message) = &mut self.message
            && let Some(advice) = advice
        {
            *message = format!("{}. {advice}", message.trim_end_matches('.'));
        }
        self
    }
}

/// The outcome of proposing a message.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The message is committed at this index.
    Committed(u64),
    /// The message is not in the log, and never will be.
    Failed(String),
    /// The message may be committed, now or later.
    Unknown(String),
}

impl From<Result<Result<Committed, ProposeError>, MailboxError>> for Outcome {
    fn from(answer: Result<Result<Committed, ProposeError>, MailboxError>) -> Self {
        match answer {
            Ok(Ok(committed)) => Self::Committed(committed.index.0),
            Ok(Err(ProposeError::Unknown { cause, .. })) => Self::Unknown(cause.to_string()),
            Ok(Err(error @ ProposeError::TooLarge { .. })) => {
                Self::Failed(describe_too_long(&error))
            }
            Ok(Err(error)) => Self::Failed(error.to_string()),
            Err(_) => Self::Unknown("the node ended before it answered".into()),
        }
    }
}

/// An event that the user interface must handle.
#[derive(Debug)]
pub(crate) enum Event {
    /// The client has connected to the cluster or lost its connection.
    Connection(Connection),
    /// A signal arrived, and the shutdown is in progress.
    Ending,
    /// The node has stopped. This is the last event.
    Over(Exit),
}

/// How messages reach the log.
enum Link {
    Replica(Addr<RaftActor>),
    Client(Remote),
}

impl Link {
    /// Waits until the connection of a client changes.
    async fn changed(&mut self) -> Result<Connection, raft_http::ClientError> {
        match self {
            Self::Replica(_) => std::future::pending().await,
            Self::Client(remote) => remote.changed().await,
        }
    }
}

/// A running replica or client, and the signals that end it.
pub(crate) struct Node {
    link: Link,
    server: Option<Server>,
    demo: Option<Arc<Demo>>,
    ended: Option<Future0<Result<Result<(), NodeFailure>, MailboxError>>>,
    closing: Option<Future0<Exit>>,
    /// When the shutdown began.
    closing_since: Option<Instant>,
    status: Option<Future0<Result<NodeStatus, MailboxError>>>,
    status_times: Interval,
    took_part: bool,
    /// Whether the user typed `/leave`, in which case the node is expected to stop.
    may_leave: bool,
    signals: Signals,
    /// Set only for a node without a terminal. On a terminal, SIGHUP means that the terminal was closed.
    reload: Option<UnixSignal>,
}

impl Node {
    /// Starts the replica or the client. A joining replica may wait here until the cluster admits it. Afterwards,
    /// [`Self::next`] polls the replica's status every `status_interval`.
    pub(crate) async fn start(mode: Mode, status_interval: Duration) -> Result<Self, Exit> {
        let no_signals = |error| Exit::failed_start(format!("cannot listen for signals: {error}"));
        let mut signals = Signals::listen().map_err(no_signals)?;
        let has_terminal =
            io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
        let is_service = !has_terminal && matches!(mode, Mode::Node { .. });
        let reload = if is_service {
            Some(UnixSignal::reload().map_err(no_signals)?)
        } else {
            None
        };

        let (link, server, demo, ended) = match mode {
            Mode::Client(client) => (Link::Client(Remote::start(client)), None, None, None),
            Mode::Node {
                config,
                start,
                http,
                demo,
            } => {
                let (raft, server) = tokio::select! {
                    started = start_replica(*config, start, http.map(|http| *http), demo.as_deref()) => started?,
                    // It is safe to interrupt the startup, because the next run can repeat it.
                    _ = signals.recv() => return Err(Exit::clean()),
                };

                let ended: Future0<_> = Box::pin(raft.clone().send(WaitForEnd));
                if let Some(demo) = &demo {
                    demo.attach(&raft);
                }
                if let Some(server) = &server {
                    // This fails only if the node has already ended. `next` then reports the cause.
                    match server.attach(&raft, api(demo.as_ref())).await {
                        Ok(()) => tracing::info!("serving {}", server.url()),
                        Err(error) => tracing::warn!("{error}"),
                    }
                }

                (Link::Replica(raft), server, demo, Some(ended))
            }
        };

        let mut status_times = interval(status_interval);
        status_times.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            ended,
            link,
            server,
            demo,
            closing: None,
            closing_since: None,
            status: None,
            status_times,
            took_part: false,
            may_leave: false,
            reload,
            signals,
        })
    }

    /// The replica's address, or `None` for a client. A fresh clone of the address enqueues a message immediately and
    /// in order, even if the mailbox is full.
    fn raft(&self) -> Option<Addr<RaftActor>> {
        match &self.link {
            Link::Replica(raft) => Some(raft.clone()),
            Link::Client(_) => None,
        }
    }

    async fn ask_status(&self) -> Option<NodeStatus> {
        match timeout(STATUS_MAX, self.raft()?.send(GetStatus)).await {
            Ok(Ok(status)) => Some(status),
            _ => None,
        }
    }

    /// The id of the node, or `None` for a client or if the replica does not answer.
    pub(crate) async fn id(&self) -> Option<NodeId> {
        Some(self.ask_status().await?.id)
    }

    /// The address of the page, if this is node 1 of the demo.
    pub(crate) fn demo_url(&self) -> Option<&str> {
        match &self.server {
            Some(server) if self.demo.is_some() => Some(server.url()),
            _ => None,
        }
    }

    /// Says how to start afresh, if this is node 1 of a demo that continues an earlier one.
    pub(crate) fn continuation_notice(&self) -> Option<String> {
        self.demo.as_ref()?.continuation_notice()
    }

    /// The connection of a client, or `None` for a replica.
    pub(crate) fn connection(&self) -> Option<&Connection> {
        match &self.link {
            Link::Replica(_) => None,
            Link::Client(remote) => Some(&remote.connection),
        }
    }

    /// The status of the replica or the connection as one line of JSON, or `None` if the replica does not answer.
    pub(crate) async fn status_json(&self) -> Option<String> {
        match self.connection() {
            Some(connection) => serde_json::to_string(connection).ok(),
            None => Some(status::json(&self.ask_status().await?)),
        }
    }

    /// Asks after `delay` what the replica knows about its cluster. The result is `None` for a client, or if the replica
    /// has ended.
    pub(crate) fn report(
        &self,
        delay: Duration,
    ) -> impl Future<Output = Option<ClusterReport>> + use<> {
        let raft = self.raft();
        async move {
            sleep(delay).await;
            raft?.send(GetReport::cluster()).await.ok()?.ok()
        }
    }

    /// Why the replica has no leader, if it has none.
    pub(crate) async fn missing_leader(&self) -> Option<String> {
        wish::no_leader(self.raft()?).await
    }

    /// Subscribes `messages` to the committed messages, and `gaps` to notices about compacted entries.
    pub(crate) async fn subscribe(
        &self,
        messages: Recipient<DeliveredBatch>,
        gaps: Recipient<Compacted>,
    ) {
        match &self.link {
            Link::Client(remote) => remote.subscribe(messages, gaps),
            Link::Replica(raft) => {
                let subscribe = Subscribe::from_start(messages).or_compacted(gaps);
                if let Ok(Err(error)) = raft.clone().send(subscribe).await {
                    tracing::error!(%error, "cannot subscribe to the messages");
                }
            }
        }
    }

    /// Sends a message at once, and returns its outcome later. Messages keep their order. `timeout` replaces a
    /// replica's `--propose-timeout`.
    pub(crate) fn propose(
        &self,
        from: &str,
        text: &str,
        timeout: Option<Duration>,
    ) -> Future0<Outcome> {
        match &self.link {
            Link::Client(remote) => Box::pin(remote.propose(&Message {
                from: from.into(),
                text: text.into(),
            })),
            Link::Replica(raft) => {
                let mut proposal = Propose::new(Message::encode(from, text));
                if let Some(timeout) = timeout {
                    proposal = proposal.timeout(timeout);
                }

                let answer = raft.clone().send(proposal);
                Box::pin(async { answer.await.into() })
            }
        }
    }

    /// Carries out a command for the cluster.
    pub(crate) fn ask(&mut self, wish: Wish) -> Future0<Said> {
        if wish == Wish::Leave {
            self.may_leave = true;
        }

        match self.raft() {
            Some(raft) => Box::pin(wish.carry_out(raft)),
            None => Box::pin(async move {
                Said::Line(format!(
                    "failed {wish}: this terminal is not a node: use raftctl --node URL"
                ))
            }),
        }
    }

    /// Kills or restarts another node of the demo.
    pub(crate) async fn control(&self, control: Control, id: NodeId) -> Said {
        let (what, done) = match control {
            Control::Kill => (
                format!("/kill {id}"),
                format!("start it again with /restart {id}"),
            ),
            Control::Restart => (format!("/restart {id}"), "its process runs".into()),
        };

        let Some(demo) = &self.demo else {
            return Said::Line(format!("failed {what}: this works only in demo-chat demo"));
        };
        match Arc::clone(demo).control(control, id).await {
            Ok(()) => Said::Line(format!("done {what}: {done}")),
            Err(problem) => Said::Line(format!("failed {what}: {problem}")),
        }
    }

    /// Records that a message was delivered or acknowledged, so that a later failure is not reported as a failed start.
    pub(crate) fn has_taken_part(&mut self) {
        self.took_part = true;
    }

    /// Whether the shutdown has begun.
    pub(crate) fn is_ending(&self) -> bool {
        self.closing.is_some()
    }

    /// Begins the shutdown. [`Event::Over`] reports the result.
    pub(crate) fn shut_down(&mut self) {
        self.closing_since.get_or_insert_with(Instant::now);
        self.closing.get_or_insert_with(|| match &self.link {
            Link::Replica(raft) => Box::pin(shut_down_replica(raft.clone())),
            Link::Client(remote) => Box::pin(remote.close().map(|()| Exit::clean())),
        });
    }

    /// Lets the HTTP server finish its requests and streams, unless a signal or a key ends the program at once.
    pub(crate) async fn close(self, exit: Exit) -> Exit {
        let is_immediate = exit.code >= 128;
        if let Some(server) = self.server
            && !is_immediate
        {
            server.shutdown().await;
        }
        exit
    }

    /// Waits for the next event. This method is cancel safe: dropping the future loses no event.
    pub(crate) async fn next(&mut self) -> Event {
        loop {
            tokio::select! {
                exit = poll(&mut self.closing) => return Event::Over(exit),
                // During a shutdown, the reply to `Shutdown` determines the exit code instead.
                ended = poll(&mut self.ended), if self.closing.is_none() => {
                    return Event::Over(match ended {
                        Ok(Ok(())) if self.may_leave => Exit::left(),
                        ended => end_of(ended, self.took_part),
                    });
                }
                status = poll(&mut self.status) => if status.is_ok_and(|status| status.phase == Phase::Running) {
                    self.took_part = true;
                },
                _ = self.status_times.tick() => if self.status.is_none() {
                    self.status = self.raft().map(|raft| Box::pin(raft.send(GetStatus)) as _);
                },
                change = self.link.changed(), if self.closing.is_none() => return match change {
                    Ok(connection) => {
                        if matches!(connection, Connection::Connected { .. }) {
                            self.took_part = true;
                        }
                        Event::Connection(connection)
                    }
                    Err(error) => Event::Over(disconnected(&error, self.took_part)),
                },
                number = self.signals.recv() => return self.signalled(number),
                Some(()) = OptionFuture::from(self.reload.as_mut().map(UnixSignal::recv)) => match &self.server {
                    Some(server) => {
                        tracing::info!("received SIGHUP, reloading the HTTP tokens");
                        server.reload();
                    }
                    None => tracing::info!("received SIGHUP, but there is no HTTP server to reload"),
                },
            }
        }
    }

    /// Begins the shutdown after a signal or ctrl-c. Returns `true` if the shutdown began more than [`REPETITION`] ago,
    /// in which case the program exits without waiting for the node.
    pub(crate) fn interrupt(&mut self) -> bool {
        match self.closing_since {
            Some(since) => interrupts(since.elapsed()),
            None => {
                self.shut_down();
                false
            }
        }
    }

    fn signalled(&mut self, number: i32) -> Event {
        if self.interrupt() {
            Event::Over(Exit {
                code: 128 + number,
                message: Some("stopped by a second signal, without waiting for the node".into()),
            })
        } else {
            Event::Ending
        }
    }
}

/// Returns what the HTTP server offers: messages as JSON, the chat on the page, and in the demo its buttons.
fn api(demo: Option<&Arc<Demo>>) -> Api {
    let api = Api::with_codec(MessageCodec);
    let css = include_str!("chat.css");
    match demo {
        None => {
            let script = concat!(include_str!("chat.js"), include_str!("outbox.js"));
            api.dashboard_panel(css, script)
        }
        Some(demo) => {
            let script = concat!(
                include_str!("chat.js"),
                include_str!("outbox.js"),
                include_str!("demo.js")
            );
            api.dashboard_panel(css, script)
                .routes(Right::Admin, demo.routes())
        }
    }
}

/// Starts a replica, and its HTTP server and the other nodes of the demo if it has them.
async fn start_replica(
    config: Config,
    start: Start,
    http: Option<HttpConfig>,
    demo: Option<&Demo>,
) -> Result<(Addr<RaftActor>, Option<Server>), Exit> {
    // Bind the server first, so that it answers `/livez` during startup and the node joins no cluster if the address is
    // in use.
    let no_server = |error: raft_http::ServeError| match demo {
        Some(_) => Exit::failed_start(format!(
            "cannot serve the page: {error}{}",
            demo::PORT_ADVICE
        )),
        None if error.is_temporary() => Exit::failed(format!("--http: {error}")),
        None => Exit::failed_start(format!("--http: {error}")),
    };
    let server = http.map(Server::bind).transpose().map_err(no_server)?;

    if let Some(demo) = demo {
        demo.start().map_err(Exit::failed_start)?;
    }

    let started = match start {
        Start::Listed => RaftActor::start(config).await,
        Start::Cluster(addresses) => RaftActor::start(config.cluster(addresses)).await,
        Start::Lead => RaftActor::start(config.lead()).await,
        Start::Join(addresses) => RaftActor::start(config.join(addresses)).await,
    };
    let raft = started.map_err(|error| no_start(&error))?;
    Ok((raft, server))
}

async fn shut_down_replica(raft: Addr<RaftActor>) -> Exit {
    match timeout(SHUTDOWN_MAX, raft.send(Shutdown)).await {
        Ok(Ok(Ok(()))) => Exit::clean(),
        Ok(Ok(Err(failure))) => Exit::failed(failure.to_string()),
        Ok(Err(_)) => Exit::failed("the node failed while it was shutting down"),
        Err(_) => Exit::failed(format!(
            "the node did not shut down within {} s",
            SHUTDOWN_MAX.as_secs()
        )),
    }
}

/// Converts a fatal client error into an exit code and message.
fn disconnected(error: &raft_http::ClientError, took_part: bool) -> Exit {
    let advice = match error.code() {
        Some(Code::Unauthenticated) => " (set --token-file or DEMO_CHAT_TOKEN)",
        _ => "",
    };
    let message = crate::chat::one_line(&format!("{error}{advice}"));

    if took_part {
        Exit::failed(message)
    } else {
        Exit::failed_start(message)
    }
}

/// Whether a signal interrupts the shutdown, given the time since the shutdown began.
fn interrupts(after: Duration) -> bool {
    after > REPETITION
}

/// Awaits the future in `slot`, then clears the slot. Never completes if the slot is empty.
async fn poll<T>(slot: &mut Option<Future0<T>>) -> T {
    match slot {
        Some(future) => {
            let value = future.await;
            *slot = None;
            value
        }
        None => std::future::pending().await,
    }
}

/// Converts a start error into an exit code and message.
fn no_start(error: &StartError) -> Exit {
    match error {
        StartError::Departed { .. } => Exit::departed(with_causes(error)),
        error if error.is_temporary() => Exit::failed(with_causes(error)),
        error => Exit::failed_start(with_causes(error)),
    }
}

/// Returns the exit code and message for a node that stopped without a shutdown request.
fn end_of(ended: Result<Result<(), NodeFailure>, MailboxError>, took_part: bool) -> Exit {
    let (never_will, cause) = match ended {
        Ok(Ok(())) => (false, "the node stopped unexpectedly".to_owned()),
        Ok(Err(failure @ NodeFailure::Removed { .. })) => {
            return Exit::departed(format!("the node has ended: {failure}"));
        }
        Ok(Err(failure)) => {
            let is_rejected = matches!(
                failure,
                NodeFailure::Refused { .. }
                    | NodeFailure::LostAcknowledged { .. }
                    | NodeFailure::OldCopy { .. }
            );
            (is_rejected, format!("the node failed: {failure}"))
        }
        Err(_) => (
            false,
            "the node stopped unexpectedly, probably because of a panic".to_owned(),
        ),
    };

    if never_will || !took_part {
        Exit::failed_start(cause)
    } else {
        Exit::failed(cause)
    }
}

/// Formats an error with its chain of sources, skipping any source that the text already contains.
fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_tells_a_node_that_never_was_from_one_that_failed() {
        let failure = || Ok(Err(NodeFailure::Storage("no space".into())));
        assert_eq!(end_of(failure(), true).code, 1);
        assert_eq!(end_of(failure(), false).code, 2);
        assert_eq!(end_of(Err(MailboxError::Closed), true).code, 1);

        let removed = || Ok(Err(NodeFailure::Removed { cluster: None }));
        assert_eq!(end_of(removed(), true).code, 3);
        assert_eq!(end_of(removed(), false).code, 3);
        let departed = no_start(&StartError::Departed { node: None });
        assert_eq!(departed.code, 3);

        let late_address = StartError::Listen(raft_actor::errors::ListenError::Bind {
            address: String::new(),
            source: std::io::ErrorKind::AddrNotAvailable.into(),
        });
        assert_eq!(no_start(&late_address).code, 1);

        assert_eq!(
            end_of(failure(), true).message.unwrap(),
            "the node failed: storage: no space"
        );
    }

    #[test]
    fn only_a_later_signal_interrupts_the_shutdown() {
        assert!(!interrupts(Duration::from_millis(1)));
        assert!(!interrupts(REPETITION));
        assert!(interrupts(Duration::from_millis(1_001)));
    }

    #[test]
    fn causes_are_named_once() {
        #[derive(Debug)]
        struct Outer(&'static str, std::fmt::Error);
        impl std::fmt::Display for Outer {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.0)
            }
        }
        impl Error for Outer {
            fn source(&self) -> Option<&(dyn Error + 'static)> {
                Some(&self.1)
            }
        }

        let inner = std::fmt::Error.to_string();
        assert_eq!(
            with_causes(&Outer("cannot open", std::fmt::Error)),
            format!("cannot open: {inner}")
        );
        let named: &'static str = Box::leak(format!("cannot open: {inner}").into_boxed_str());
        assert_eq!(with_causes(&Outer(named, std::fmt::Error)), named);
    }
}
