//! The exit codes for a program that has its own `main`.

use std::net::TcpListener;
use std::process::ExitCode;

use raft_actor::{Config, Fatal, Raft};
use raft_http::{Api, ServeError, Server, exit_code};

/// An error of the program's own that has another error as its cause.
#[derive(Debug, thiserror::Error)]
#[error("cannot start")]
struct Wrapped(#[source] Fatal);

#[track_caller]
fn assert_code(error: impl Into<Fatal>, code: u8) {
    let error = error.into();
    assert_eq!(exit_code(error.as_ref()), ExitCode::from(code), "{error}");
    assert_eq!(exit_code(&Wrapped(error)), ExitCode::from(code));
}

fn bind_error(address: &str) -> ServeError {
    Server::bind(address).unwrap_err()
}

#[test]
fn wrong_http_settings_give_2() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_code(bind_error(&taken.local_addr().unwrap().to_string()), 2);
    assert_code(bind_error("127.0.0.1"), 2);
    assert_code(bind_error("0.0.0.0:0"), 2);
}

#[test]
fn an_address_that_the_machine_does_not_have_yet_gives_1() {
    let access = raft_http::Access::new().insecure(true);
    let config = raft_http::HttpConfig::new("192.0.2.1:8001").access(access);
    assert_code(Server::bind(config).unwrap_err(), 1);
}

#[tokio::test]
async fn the_errors_of_a_node_and_other_errors_keep_their_codes() {
    let without_settings = Raft::start(Config::at("127.0.0.1:1")).await.unwrap_err();
    assert_code(without_settings, 2);
    assert_code(std::io::Error::other("the program has failed"), 1);

    let config = Config::at("memory/exit-code:1").lead();
    let raft = Raft::start(config.memory(raft_actor::MemoryDisk::new()))
        .await
        .unwrap();
    raft.shutdown().await.unwrap();
    let ended = raft_http::serve("127.0.0.1:0", &raft, Api::new()).await;
    assert_code(ended.unwrap_err(), 1);
}
