//! A replicated chat on actix-web and WebSockets. Each process runs one node and one web server.
//!
//! - [`room`]: the state machine, with the names and the latest lines
//! - [`chat`]: the requests to the node, and the actor that subscribes to its log
//! - [`routes`]: the HTTP routes
//! - [`socket`]: one WebSocket
//! - [`error`]: the HTTP status and the JSON of each error

mod chat;
mod error;
mod room;
mod routes;
mod socket;

use std::time::Duration;

use actix_web::{App, HttpServer, web};
use raft_actor::service::parse_args;
use raft_actor::{ConfigArgs, RaftActor, Shutdown, WaitForEnd};
use raft_http::Api;
use tokio::sync::Semaphore;

use crate::chat::Chat;
use crate::room::Room;
use crate::routes::Fallbacks;

/// Runs one node of a chat.
#[derive(clap::Parser)]
struct Args {
    /// The address for browsers, such as 127.0.0.1:8001.
    #[arg(long)]
    web: String,
    /// The `--web` addresses that the page tries when it has lost its connection.
    #[arg(long, value_delimiter = ',')]
    fallbacks: Vec<String>,
    /// The loopback address for raftctl and the dashboard.
    #[arg(long)]
    admin: String,
    /// The maximum number of WebSockets. Further clients receive the status 503.
    #[arg(long, default_value_t = 500)]
    max_sockets: u16,
    /// How long a client's request waits for a majority of the voters.
    #[arg(long, default_value_t = 5)]
    timeout_seconds: u64,
    #[command(flatten)]
    node: ConfigArgs,
}

#[actix::main]
async fn main() -> anyhow::Result<()> {
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("warn"));
    let args: Args = parse_args()?;

    println!("starting the node; a new cluster waits for all its nodes");
    let raft = RaftActor::start_with(args.node.config()?, Room::default()).await?;
    // `Api::new` would store commands as JSON, which the state machine cannot decode.
    let admin = raft_http::serve(args.admin.as_str(), &raft, Api::of::<Room>()).await?;

    let timeout = Duration::from_secs(args.timeout_seconds);
    let chat = web::Data::new(Chat::new(raft.clone(), timeout).await?);
    let free_sockets = web::Data::new(Semaphore::new(args.max_sockets.into()));
    let fallbacks = web::Data::new(Fallbacks(args.fallbacks));
    let app = move || {
        App::new()
            .app_data(chat.clone())
            .app_data(free_sockets.clone())
            .app_data(fallbacks.clone())
            .configure(routes::configure)
    };

    // With the default timeout, one open WebSocket delays the exit after SIGTERM by 30 s.
    let server = HttpServer::new(app)
        .shutdown_timeout(1)
        .tcp_nodelay(true)
        .bind(&args.web)?;
    println!("the chat is at http://{}/", args.web);

    let ended = tokio::select! {
        // The server returns after Ctrl-C or SIGTERM.
        served = server.run() => {
            served?;
            raft.send(Shutdown).await?
        }
        // Without this branch, the server would keep running after its node has failed or was removed.
        ended = raft.send(WaitForEnd) => ended?,
    };

    admin.shutdown().await;
    Ok(ended?)
}
