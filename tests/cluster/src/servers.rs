//! The HTTP servers of a [`Cluster`].

use raft_http::{Api, HttpConfig, Server};
use test_support::TIMEOUT;

use crate::Cluster;

impl Cluster {
    /// Gives each node that has a [handle](Self::raft) a server with the default settings.
    pub async fn serve(self, api: impl Fn() -> Api) -> Self {
        self.serve_with(api, |config| config).await
    }

    /// Like [`serve`](Self::serve), with other settings.
    pub async fn serve_with(
        mut self,
        api: impl Fn() -> Api,
        change: impl Fn(HttpConfig) -> HttpConfig,
    ) -> Self {
        for id in self.ids() {
            self.serve_node(id, api(), &change).await;
        }
        self
    }

    /// Gives node `id` a new server. A busy machine does not make that server close an idle connection.
    pub async fn serve_node(
        &mut self,
        id: u64,
        api: Api,
        change: impl FnOnce(HttpConfig) -> HttpConfig,
    ) {
        let config = change(HttpConfig::new("127.0.0.1:0").idle_timeout(2 * TIMEOUT));
        let server = raft_http::serve(config, self.raft(id), api).await.unwrap();
        self.servers.insert(id, server);
    }

    /// Returns the server of node `id`.
    #[must_use]
    pub fn server(&self, id: u64) -> &Server {
        &self.servers[&id]
    }

    /// Returns the URL of node `id`.
    #[must_use]
    pub fn url(&self, id: u64) -> &str {
        self.server(id).url()
    }

    /// Returns the URLs of all servers, separated by commas.
    #[must_use]
    pub fn urls(&self) -> String {
        let urls: Vec<_> = self.servers.values().map(Server::url).collect();
        urls.join(",")
    }
}
