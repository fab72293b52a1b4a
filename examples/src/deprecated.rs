//! Deprecated names for items that have moved into the libraries.
#![allow(deprecated, missing_docs)]

use std::io;

use raft_actor::{StateMachine, service};
use raft_http::{Api, Server};

#[deprecated = "use `raft_http::Service` or `raft_actor::service::Signals`"]
#[derive(Debug)]
pub struct Signals(service::Signals);

impl Signals {
    pub fn listen() -> io::Result<Self> {
        service::Signals::listen().map(Self)
    }

    pub async fn wait_for_shutdown(&mut self, server: &Server) {
        self.0.wait_for_shutdown(|| server.reload()).await;
    }
}

#[deprecated = "use `raft_actor::service::Signals`"]
pub fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    let mut signals = service::Signals::listen()?;
    Ok(async move { signals.wait_for_shutdown(|| ()).await })
}

#[deprecated = "use `Api::strict`"]
pub fn strict_api<M: StateMachine>() -> Api {
    Api::of::<M>().strict()
}
