//! What a server knows about the application: its commands, its queries and its own routes.

pub(super) mod panics;
pub(super) mod queries;
mod strict;

use std::fmt::Write as _;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use axum::Router;
use bytes::Bytes;
use raft_actor::errors::CodecError;
use raft_actor::{Committed, Delivered, Fatal, Propose, Raft, StateMachine, TypedRaft};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::queries::{RunQueries, Runner};
use crate::server::access::Right;
use crate::server::protocol::invalid;
use crate::wire::{Applied, Base64, Code, Json, Problem};

/// Converts between JSON and the bytes of commands and responses. Implement it if your program has an encoding of its
/// own, and pass it to [`Api::with_codec`].
///
/// Needs the feature `server`.
///
/// A panic affects no other command of a batch. A panic in `encode` results in the status 500. A panic in
/// `decode_response` counts as `None`. With `panic = "abort"`, either panic ends the process.
pub trait Codec: Send + Sync + 'static {
    /// Converts the JSON of a request to a proposal.
    ///
    /// # Errors
    /// Why the JSON is not a command. The client receives this text with the status 400.
    fn encode(&self, command: &Json) -> Result<Propose, String>;

    /// Like [`encode`](Self::encode), but for an API that is [strict](Api::strict), as it is by default. Unless you
    /// implement this method, it calls `encode`.
    ///
    /// # Errors
    /// Why the JSON is not a command, for example because it has an unknown field.
    fn encode_strictly(&self, command: &Json) -> Result<Propose, String> {
        self.encode(command)
    }

    /// Converts a command of the log to JSON. With `None`, clients receive it as bytes.
    fn decode_command(&self, command: &Bytes) -> Option<Json>;

    /// Converts a response of the state machine to JSON. With `None`, the default, clients receive it as bytes.
    fn decode_response(&self, response: &Bytes) -> Option<Json> {
        let _ = response;
        None
    }
}

/// Stores JSON as its text.
struct TextCodec;

impl Codec for TextCodec {
    fn encode(&self, command: &Json) -> Result<Propose, String> {
        // In valid JSON, a line break is only white space.
        Ok(Propose::new(command.as_str().replace(['\r', '\n'], " ")))
    }

    fn decode_command(&self, command: &Bytes) -> Option<Json> {
        let json: Json = serde_json::from_slice(command).ok()?;
        (json.as_str().len() == command.len()).then_some(json)
    }

    fn decode_response(&self, response: &Bytes) -> Option<Json> {
        self.decode_command(response)
    }
}

/// For commands whose type the server does not know.
struct NoCodec;

impl Codec for NoCodec {
    fn encode(&self, _: &Json) -> Result<Propose, String> {
        Err("the server does not know the type of the commands".to_owned())
    }

    fn decode_command(&self, _: &Bytes) -> Option<Json> {
        None
    }
}

/// Converts JSON to a command of the state machine `M`, and encodes it as `Raft::apply` does.
struct TypedCodec<M>(PhantomData<fn(M)>);

impl<M: StateMachine> Codec for TypedCodec<M> {
    fn encode(&self, command: &Json) -> Result<Propose, String> {
        let command = command.parse().map_err(|error| error.to_string())?;
        TypedRaft::<M>::proposal(&command).map_err(|error| error.to_string())
    }

    fn encode_strictly(&self, command: &Json) -> Result<Propose, String> {
        TypedRaft::<M>::proposal(&strict::parse_command(command)?)
            .map_err(|error| error.to_string())
    }

    fn decode_command(&self, command: &Bytes) -> Option<Json> {
        message_pack_to_json::<M::Command>(command)
    }

    fn decode_response(&self, response: &Bytes) -> Option<Json> {
        message_pack_to_json::<M::Response>(response)
    }
}

/// Converts JSON to a command of the type `C`, for a log without a state machine.
struct LogCodec<C>(PhantomData<fn(C)>);

impl<C: Serialize + DeserializeOwned + 'static> Codec for LogCodec<C> {
    fn encode(&self, command: &Json) -> Result<Propose, String> {
        let command: C = command.parse().map_err(|error| error.to_string())?;
        Propose::of_decodable(&command).map_err(|error| error.to_string())
    }

    fn encode_strictly(&self, command: &Json) -> Result<Propose, String> {
        let command: C = strict::parse_command(command)?;
        Propose::of_decodable(&command).map_err(|error| error.to_string())
    }

    fn decode_command(&self, command: &Bytes) -> Option<Json> {
        message_pack_to_json::<C>(command)
    }
}

fn message_pack_to_json<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> Option<Json> {
    Json::new(&decode_message_pack::<T>(bytes).ok()?).ok()
}

fn decode_message_pack<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, CodecError> {
    Delivered::new(Default::default(), Default::default(), bytes.clone()).command_as()
}

/// What the program adds to the page of the dashboard.
#[derive(Default)]
pub(super) struct Dashboard {
    pub(super) css: String,
    pub(super) script: String,
}

impl Dashboard {
    pub(super) fn with_panel(mut self, css: &str, script: &str) -> Self {
        self.css.push_str(css);
        let _ = writeln!(self.script, "{{\n{script}\n}}");
        self
    }
}

/// The commands and queries of your application.
///
/// Needs the feature `server`.
///
/// A request with the content type `application/octet-stream` is proposed as it is, and only
/// [`of_commands`](Self::of_commands) checks it. This type decides what happens to JSON.
///
/// ```
/// # use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Store(std::collections::BTreeMap<String, String>);
/// # impl SimpleStateMachine for Store {
/// #     type Command = (String, String);
/// #     type Response = Option<String>;
/// #     fn apply(&mut self, _: EntryContext, (key, value): Self::Command) -> Self::Response {
/// #         self.0.insert(key, value)
/// #     }
/// # }
/// let api = raft_http::Api::of::<Store>().queries(|store: &Store, key: String| store.0.get(&key).cloned());
/// ```
pub struct Api {
    codec: Box<dyn Codec>,
    /// Checks a command that a client has sent as bytes.
    check_bytes: fn(&Bytes) -> Result<(), CodecError>,
    /// Whether the program has named its command type or its codec.
    knows_commands: bool,
    pub(super) has_commands: bool,
    /// The permission that reading the log needs, or `None` if that route is closed.
    pub(super) log_right: Option<Right>,
    pub(super) is_strict: bool,
    pub(super) has_sql: bool,
    pub(super) queries: Option<Arc<dyn RunQueries>>,
    pub(super) routes: Vec<(Right, Router)>,
    pub(super) dashboard: Option<Dashboard>,
}

impl Api {
    /// Stores JSON commands as their text, with spaces instead of line breaks. Use this if your subscribers or your
    /// `BytesStateMachine` read the bytes of commands.
    ///
    /// On a node with typed commands, this API accepts no commands, and shows the log only to administrators, as bytes.
    /// So clients get only the queries and routes that you add. To offer them your commands, use [`of`](Self::of).
    #[must_use]
    pub fn new() -> Self {
        Self {
            knows_commands: false,
            ..Self::with_codec(TextCodec)
        }
    }

    /// Converts JSON to the commands of the state machine `M`, and its responses to JSON. JSON that is not a command is
    /// rejected before it reaches the log, and so is an [unknown field](Self::strict).
    ///
    /// Every client with the permission `write` can send every command of `M`, and every client with `read` sees all
    /// commands in the log. [`without_commands`](Self::without_commands) and [`without_log`](Self::without_log) prevent that.
    #[must_use]
    pub fn of<M: StateMachine>() -> Self {
        Self::with_codec(TypedCodec::<M>(PhantomData))
    }

    /// Converts JSON to commands of the type `C`, for a node without a state machine. [`Delivered::command_as`] decodes
    /// them, like the commands of [`Propose::of`]. JSON or bytes that are not such a command are rejected before they
    /// reach the log, and so is an [unknown field](Self::strict).
    #[must_use]
    pub fn of_commands<C: Serialize + DeserializeOwned + 'static>() -> Self {
        Self {
            check_bytes: |bytes| decode_message_pack::<C>(bytes).map(drop),
            ..Self::with_codec(LogCodec::<C>(PhantomData))
        }
    }

    /// Converts commands and responses with `codec`.
    #[must_use]
    pub fn with_codec(codec: impl Codec) -> Self {
        Self {
            codec: Box::new(codec),
            check_bytes: |_| Ok(()),
            knows_commands: true,
            has_commands: true,
            log_right: Some(Right::Read),
            is_strict: true,
            has_sql: true,
            queries: None,
            routes: Vec::new(),
            dashboard: Some(Dashboard::default()),
        }
    }

    /// Rejects a command or a query that has an unknown field, such as a misspelt condition. This is the default. The
    /// response has the status 400, and names the field. Commands in the log can still have the fields of a newer version.
    ///
    /// A query type with `#[serde(tag)]`, `#[serde(untagged)]` or `#[serde(flatten)]` also needs
    /// `#[serde(deny_unknown_fields)]`. Do not put that attribute on commands.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Ignores unknown fields in commands and queries, unlike [`strict`](Self::strict). A misspelt optional field then
    /// has no effect, and its client does not notice.
    #[must_use]
    pub fn ignore_unknown_fields(mut self) -> Self {
        self.is_strict = false;
        self
    }

    /// Answers `POST /v1/queries` with `answer`, which receives the state machine and the body of the request. No
    /// commands are applied during the call, so it should be fast. For queries that are slow or can fail, use
    /// [`blocking_queries`](Self::blocking_queries).
    #[must_use]
    pub fn queries<S, Q, A>(mut self, answer: impl Fn(&S, Q) -> A + Send + Sync + 'static) -> Self
    where
        S: 'static,
        Q: DeserializeOwned + Send + 'static,
        A: Serialize + Send + 'static,
    {
        self.queries = Some(Arc::new(Runner::new(answer)));
        self
    }

    /// Answers `POST /v1/queries` on other threads, so that long queries do not delay commands. This method replaces
    /// [`queries`](Self::queries).
    ///
    /// `pin` receives the state machine between two commands, so it should be fast. It returns a handle that keeps
    /// seeing this state, such as a read transaction. `answer` may block. It receives the handle, the body of the
    /// request, and the log time in milliseconds. If either function fails or panics, the client receives the error
    /// message with the status 500. With `panic = "abort"`, a panic ends the process instead.
    ///
    /// At most 16 handles exist at a time, and a query needs none while it waits for the leader. A further query waits
    /// for up to `propose_timeout`, and then gets the status 503. If the client disconnects, a query on
    /// raft-actor-sqlite's `Reader` is interrupted. Any other query runs to its end.
    #[must_use]
    pub fn blocking_queries<S, P, Q, A>(
        mut self,
        pin: impl Fn(&S) -> Result<P, Fatal> + Send + Sync + 'static,
        answer: impl Fn(P, Q, u64) -> Result<A, Fatal> + Send + Sync + 'static,
    ) -> Self
    where
        S: 'static,
        P: Send + 'static,
        Q: DeserializeOwned + Send + 'static,
        A: Serialize,
    {
        self.queries = Some(Arc::new(Runner::blocking(pin, answer)));
        self
    }

    /// Serves your own `routes` at the same address, to clients that have `right`. The limits on connections and
    /// bodies apply to them too, and a handler starts when the whole body has arrived.
    ///
    /// [`Server::attach`](crate::Server::attach) panics if a route exists twice. A route `/` needs
    /// [`without_dashboard`](Self::without_dashboard).
    ///
    /// Call this once for each permission. The header `Raft-Proposal` has no effect on your routes, so a client that retries
    /// after a 504 sends a second command. To use axum's `Json`, add `axum` 0.8 to your own dependencies.
    #[must_use]
    pub fn routes(mut self, right: Right, routes: Router) -> Self {
        self.routes.push((right, routes));
        self
    }

    /// Adds your own style sheet and script to the dashboard. Anyone can read them, and neither may contain its own
    /// closing tag. The script can use these functions:
    ///
    /// | function | what it does |
    /// |---|---|
    /// | `panel()` | returns the area beside the cluster, which is shown from the first report on |
    /// | `element(tag, attributes?, ...children)` | creates an element, in which strings remain text |
    /// | `request(method, path, body?, headers?)` | calls the API with the user's token; its errors have `.problem` |
    /// | `onReport(callback)` | calls back with each report from `/v1/cluster` |
    ///
    /// The page reloads itself when its user loses a permission.
    ///
    /// The style sheet can use the colors `--bg`, `--surface`, `--text`, `--muted`, `--line`, `--accent`, `--good`,
    /// `--warn` and `--bad`.
    ///
    /// ```
    /// let script = r#"
    ///     const term = element("h2");
    ///     panel().append(term);
    ///     onReport(report => term.textContent = `Term ${report.node.term}`);
    /// "#;
    /// let api = raft_http::Api::new().dashboard_panel("aside h2 { margin: 1em }", script);
    /// ```
    #[must_use]
    pub fn dashboard_panel(mut self, css: &'static str, script: &'static str) -> Self {
        self.dashboard = self.dashboard.map(|page| page.with_panel(css, script));
        self
    }

    /// Does not serve the dashboard, so that your application can have its own route `/`.
    #[must_use]
    pub fn without_dashboard(mut self) -> Self {
        self.dashboard = None;
        self
    }

    /// Closes `/v1/commands` and the routes for batches, sessions and proposals, which then answer with the status 404.
    /// Use it if clients may change the state only through your own [routes](Self::routes).
    #[must_use]
    pub fn without_commands(mut self) -> Self {
        self.has_commands = false;
        self
    }

    /// Closes `/v1/log`, which then answers with the status 404. Use it if clients must not see each other's commands.
    #[must_use]
    pub fn without_log(mut self) -> Self {
        self.log_right = None;
        self
    }

    /// Turns off the routes of `raftctl sql`, with which an administrator reads and changes a SQLite database.
    #[must_use]
    pub fn without_sql(mut self) -> Self {
        self.has_sql = false;
        self
    }

    /// Withdraws what the program has not asked for. A node with typed commands would read JSON text as MessagePack.
    pub(super) fn restrict_to(&mut self, raft: &Raft) {
        if raft.has_typed_commands() && !self.knows_commands {
            self.codec = Box::new(NoCodec);
            self.has_commands = false;
            self.log_right = self.log_right.and(Some(Right::Admin));
        }
    }

    pub(super) fn encode(&self, command: &Json) -> Result<Propose, Problem> {
        run_encoder(|| {
            if self.is_strict {
                self.codec.encode_strictly(command)
            } else {
                self.codec.encode(command)
            }
        })
    }

    pub(super) fn accept_bytes(&self, command: &Bytes) -> Result<Propose, Problem> {
        run_encoder(|| {
            (self.check_bytes)(command).map_err(|error| error.to_string())?;
            Ok(Propose::new(command.clone()))
        })
    }

    /// Returns a command of the log as JSON or else as bytes. The JSON has no line breaks, which would end an event.
    pub(super) fn decode(&self, command: &Bytes) -> (Option<Json>, Option<Base64>) {
        let json = self.codec.decode_command(command);
        // A search for a single character is much faster than one for a set.
        match json.filter(|json| !json.as_str().contains('\r') && !json.as_str().contains('\n')) {
            Some(json) => (Some(json), None),
            None => (None, Some(command.clone().into())),
        }
    }

    pub(super) fn applied(&self, committed: Committed) -> Applied {
        let response = committed.response;
        let has_response = !response.is_empty();
        let json = if has_response {
            let decode = AssertUnwindSafe(|| self.codec.decode_response(&response));
            catch_unwind(decode).unwrap_or(None)
        } else {
            None
        };

        Applied {
            index: committed.index.0,
            term: committed.term.0,
            response_base64: (has_response && json.is_none()).then(|| response.into()),
            response: json.unwrap_or_default(),
            repeated: None,
        }
    }
}

/// Runs the program's code that creates a proposal, and turns its error or its panic into a response.
fn run_encoder(encode: impl FnOnce() -> Result<Propose, String>) -> Result<Propose, Problem> {
    match catch_unwind(AssertUnwindSafe(encode)) {
        Ok(Ok(proposal)) => Ok(proposal),
        Ok(Err(why)) => Err(invalid(format_args!("the command is invalid: {why}"))),
        Err(_) => Err(Problem::new(
            Code::Internal,
            "the program panicked while it encoded the command",
        )),
    }
}

impl Default for Api {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").finish_non_exhaustive()
    }
}
