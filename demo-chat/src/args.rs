//! The command line.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use raft_actor::settings::ConfigArgsError;
use raft_actor::{Config, ConfigArgs, NodeId};
use raft_http::{Client, ClientConfig, HttpArgs, HttpConfig};

use crate::chat::{COMMAND_BYTES_MAX, NAME_LABEL, check_name};
use crate::demo::Demo;

/// A chat for terminals, in which every node shows the same messages in the same order.
#[derive(Debug, Parser)]
#[command(name = "demo-chat", version)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run three nodes on this machine, and chat on node 1, also in a browser: `demo-chat demo --data demo`.
    ///
    /// Kill and restart the other two with the buttons on the page, or with `/kill ID` and `/restart ID`. They end when
    /// node 1 does. Without --http, the page is at 127.0.0.1, on --port plus 1000.
    Demo(DemoArgs),
    /// Start or restart a node: `demo-chat start a:7001,b:7001,c:7001 --at b:7001 --data data`.
    ///
    /// A node with data continues. A node without data joins the cluster of the listed nodes. If all of them are
    /// running and have no data, they create a new cluster.
    Start(StartArgs),
    /// Create a cluster, or restart a node: `demo-chat lead --at 127.0.0.1:7001 --data data/a`.
    ///
    /// Use this once, for the first node: on another empty data folder, it creates a second cluster.
    Lead(NodeArgs),
    /// Join a cluster, or restart a node: `demo-chat join 127.0.0.1:7001 --at 127.0.0.1:7002 --data data/b`.
    ///
    /// Without the address of a member, the node waits until a member adds it with `/add HOST:PORT`.
    Join(JoinArgs),
    /// Run one of a fixed list of nodes:
    /// `demo-chat node --id 1 --peers 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT --data data/1`.
    ///
    /// A new cluster starts when all nodes of the list are connected. With --at instead of --id and --peers, this
    /// restarts a node that has led or joined a cluster.
    Node(NodeArgs),
    /// Chat without being a node: `demo-chat connect 127.0.0.1:8001,127.0.0.1:8002`.
    ///
    /// The addresses are those of --http. If a node fails, the chat continues on the next one.
    Connect(ConnectArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// The folder for the data of all nodes, and for the output and the logs of nodes 2 and 3.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Delete the data of an earlier demo, which is in the subfolders node1, node2 and node3. Otherwise, its chat
    /// continues.
    #[arg(long)]
    fresh: bool,
    /// The port of node 1. The other nodes use the next two.
    #[arg(long, default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=65533))]
    port: u16,
    /// The name that is shown with your messages [default: node-1].
    #[arg(long)]
    name: Option<String>,
    /// Read and write lines instead of showing a screen. This is the default if the input or the output is not a
    /// terminal.
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    server: HttpArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ConnectArgs {
    /// The HTTP addresses of one or more nodes, separated by commas.
    #[arg(value_name = "URL", value_delimiter = ',', required = true)]
    addresses: Vec<String>,
    /// The name that is shown with your messages [default: your user name].
    #[arg(long)]
    name: Option<String>,
    /// Read and write lines instead of showing a screen. This is the default if the input or the output is not a
    /// terminal.
    #[arg(long)]
    plain: bool,
    /// A file that contains only the token, which needs read and write permissions [env: the token itself in
    /// DEMO_CHAT_TOKEN].
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The CA of the nodes' https certificates, in PEM format.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// A client certificate, in PEM format.
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// The key of --cert, in PEM format.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// The addresses of all nodes, separated by commas. Use the same list on every node.
    #[arg(value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    addresses: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// The address of any member. Several addresses are separated by commas, and a host name can stand for several
    /// nodes.
    #[arg(value_name = "HOST:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    node: ConfigArgs,
    /// The name that is shown with your messages [default: node-ID].
    #[arg(long)]
    name: Option<String>,
    /// Read and write lines instead of showing a screen: each input line is a message. Messages go to the standard
    /// output, results and logs to the standard error. This is the default if the input or the output is not a
    /// terminal.
    #[arg(long)]
    plain: bool,
    /// Exit when the standard input is closed. `demo` passes this flag to the nodes that it starts.
    #[arg(long, hide = true, requires = "plain")]
    supervised: bool,
    #[command(flatten)]
    server: HttpArgs,
}

/// Whether the program runs as a node or as an HTTP client.
#[derive(Debug)]
pub(crate) enum Mode {
    Node {
        config: Box<Config>,
        start: Start,
        http: Option<Box<HttpConfig>>,
        /// The other nodes, in `demo-chat demo`.
        demo: Option<Arc<Demo>>,
    },
    Client(Client),
}

/// The validated settings from the command line.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) mode: Mode,
    /// The sender name for this user's messages, or `None` for the default, node-ID.
    pub(crate) name: Option<String>,
    pub(crate) plain: bool,
    /// Whether this is a child process of `demo-chat demo`.
    pub(crate) supervised: bool,
}

/// How a node creates or joins its cluster on its first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Starts from the configuration alone, which usually lists the peers.
    Listed,
    /// Creates or joins the cluster of the nodes at these addresses.
    Cluster(Vec<String>),
    /// Creates a new cluster with this node as its first member.
    Lead,
    /// Joins through a member at one of these addresses. If the list is empty, waits to be added.
    Join(Vec<String>),
}

impl Command {
    /// Validates the arguments and converts them into settings.
    pub(crate) fn settings(&self) -> Result<Settings, String> {
        match self {
            Self::Demo(demo) => demo.settings(),
            Self::Start(start) => start.node.settings(Start::Cluster(start.addresses.clone())),
            Self::Lead(node) => node.settings(Start::Lead),
            Self::Join(join) => join.node.settings(Start::Join(join.addresses.clone())),
            Self::Node(node) => node.settings(Start::Listed),
            Self::Connect(connect) => connect.settings(),
        }
    }
}

impl DemoArgs {
    fn settings(&self) -> Result<Settings, String> {
        let nodes = Demo::new(self.data.clone(), self.port, self.fresh)
            .map_err(|error| format!("cannot find the file of this program: {error}"))?;

        let mut line = vec!["demo-chat".into()];
        line.extend(nodes.arguments(NodeId(1)));
        line.extend(self.name.iter().map(|name| format!("--name={name}").into()));
        let node = Args::try_parse_from(line).map_err(|error| error.to_string())?;

        let mut settings = node.command.settings()?;
        settings.plain = self.plain;
        if let Mode::Node { http, demo, .. } = &mut settings.mode {
            let port = self
                .port
                .checked_add(1000)
                .unwrap_or_else(|| self.port - 1000);
            let given = self.server.config().map_err(|error| error.to_string())?;
            let config = given.unwrap_or_else(|| HttpConfig::new(format!("127.0.0.1:{port}")));
            *http = Some(Box::new(config));
            *demo = Some(Arc::new(nodes));
        }
        Ok(settings)
    }
}

impl ConnectArgs {
    fn settings(&self) -> Result<Settings, String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let mut config = ClientConfig::new(&self.addresses);

        // The error does not name the file, because someone may have given the token in its place.
        let token = self
            .token_file
            .as_ref()
            .map(raft_net::text_file::read)
            .transpose()
            .map_err(|error| format!("cannot read --token-file: {error}"))?;
        if let Some(token) = token.or_else(|| variable("DEMO_CHAT_TOKEN")) {
            config = config.token(token);
        }

        if let Some(ca) = &self.cacert {
            config = config.ca(ca);
        }
        if let Some(certificate) = &self.cert
            && let Some(key) = &self.key
        {
            config = config.certificate(certificate, key);
        }

        let user =
            || variable(crate::platform::USER_VARIABLE).filter(|user| check_name(user).is_ok());
        let name = self
            .name
            .clone()
            .or_else(user)
            .unwrap_or_else(|| "guest".into());
        check_name(&name).map_err(|why| format!("--name {why}"))?;

        Ok(Settings {
            mode: Mode::Client(Client::with_config(config).map_err(|error| error.to_string())?),
            name: Some(name),
            plain: self.plain,
            supervised: false,
        })
    }
}

impl NodeArgs {
    fn settings(&self, start: Start) -> Result<Settings, String> {
        let defaults = |config: Config| config.max_command_bytes(COMMAND_BYTES_MAX);
        let mut config = self
            .node
            .config_over(defaults)
            .map_err(|error| match error {
                // A node that leads or joins is given its id, and needs no list of peers.
                ConfigArgsError::Missing {
                    setting: "id" | "peers",
                } if start != Start::Listed => {
                    ConfigArgsError::Missing { setting: "at" }.to_string()
                }
                error => error.to_string(),
            })?;

        if let Some(name) = &self.name {
            check_name(name).map_err(|why| format!("--name {why}"))?;
            config = config.label(NAME_LABEL, name);
        }
        let http = self.server.config().map_err(|error| error.to_string())?;

        Ok(Settings {
            mode: Mode::Node {
                config: Box::new(config),
                start,
                http: http.map(Box::new),
                demo: None,
            },
            name: self.name.clone(),
            plain: self.plain,
            supervised: self.supervised,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_leads_joins_or_is_listed() {
        for (line, start) in [
            (
                "start a:1,d:4",
                Start::Cluster(["a:1", "d:4"].map(String::from).into()),
            ),
            ("lead", Start::Lead),
            ("join", Start::Join(Vec::new())),
            (
                "join a:1,b:2 c:3",
                Start::Join(["a:1", "b:2", "c:3"].map(String::from).into()),
            ),
            ("node", Start::Listed),
        ] {
            let line = format!("demo-chat {line} --at d:4 --data x --plain");
            let args = Args::try_parse_from(line.split(' ')).unwrap();
            let settings = args.command.settings().unwrap();
            assert!(
                matches!(settings.mode, Mode::Node { start: found, .. } if found == start),
                "{line}"
            );
            assert!(settings.plain && settings.name.is_none());
        }
    }

    #[test]
    fn who_leads_or_joins_is_asked_for_an_address_and_not_for_an_id() {
        for (command, missing) in [
            ("start a:1", "--at"),
            ("lead", "--at"),
            ("join a:1", "--at"),
            ("node", "--id"),
        ] {
            let line = format!("demo-chat {command} --data x");
            let args = Args::try_parse_from(line.split(' ')).unwrap();
            let error = args.command.settings().unwrap_err();
            assert!(
                error.contains(&format!("give {missing},")),
                "{line}: {error}"
            );
        }
    }

    #[test]
    fn the_command_line_holds_together() {
        use clap::CommandFactory;
        Args::command().debug_assert();
    }
}
