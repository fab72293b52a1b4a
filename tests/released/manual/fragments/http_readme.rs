async fn serve(raft: raft_actor::Raft) -> Result<raft_http::Server, raft_http::ServeError> {
    raft_http::serve("127.0.0.1:8001", &raft, raft_http::Api::new()).await
}
