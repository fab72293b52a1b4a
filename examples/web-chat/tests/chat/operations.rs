//! Outages, exit codes, the log and raftctl.

use anyhow::{Context as _, Result};
use processes::Signal;
use test_support::{TIMEOUT, wait_for, wait_until};

use crate::client::{Client, Socket};
use crate::cluster::Chat;

#[test]
fn a_node_without_a_majority_closes_its_sockets_and_logs_a_warning() -> Result<()> {
    let mut chat = Chat::start(3, "--timeout-seconds=3")?;
    let port = chat.web_ports[0];
    let mut socket = wait_for(TIMEOUT, || Socket::open(port, "").ok()).context("no socket")?;

    chat.stop(1, Signal::KILL)?;
    chat.stop(2, Signal::KILL)?;
    assert_ne!(socket.wait_for_close()?, "");

    let error = Socket::open(port, "").err().unwrap();
    assert!(error.to_string().contains("503"), "{error}");
    assert!(matches!(chat.claim(0, "ann", "key")?.status, 503 | 504));
    wait_until("a warning", || {
        chat.cluster[0].log().contains("[WARN  raft_")
    });

    chat.restart(1)?;
    Client::new("ann", &[port]).write()
}

#[test]
fn a_signal_ends_the_process_cleanly_despite_an_open_socket() -> Result<()> {
    for signal in [Signal::INT, Signal::TERM] {
        let chat = Chat::start(1, "")?;
        let mut client = Client::new("ann", &chat.web_ports);
        client.write()?;

        assert_eq!(chat.stop(0, signal)?.code(), Some(0));
        assert!(!chat.cluster[0].log().contains("ERROR"));
    }
    Ok(())
}

#[test]
fn the_process_exits_when_its_node_fails() -> Result<()> {
    let chat = Chat::start(1, "")?;
    let folder = chat.cluster[0].data.clone();

    std::fs::rename(&folder, folder.with_extension("moved"))?;
    wait_until("the exit", || {
        let _ = chat.claim(0, "ann", "key");
        chat.cluster[0].process().exit_status().is_some()
    });

    assert_eq!(chat.cluster[0].wait_for_exit()?.code(), Some(1));
    Ok(())
}

#[test]
#[ignore = "needs the path of raftctl in RAFTCTL"]
fn raftctl_administers_the_chat() -> Result<()> {
    let chat = Chat::start(3, "")?;
    let url = chat.cluster[0].url();
    Client::new("ann", &chat.web_ports).write()?;

    let report = chat.report(2)?;
    let remove = format!("remove {}", report["node"]["id"].as_str().unwrap());
    for words in ["status", "compare", "snapshot", &remove] {
        // These commands need healthy members.
        wait_until(words, || {
            let mut raftctl = processes::raftctl(&["--node", &url]);
            raftctl.args(words.split(' '));

            let output = processes::run_raftctl(raftctl).unwrap();
            print!("{}", output.text());
            output.status.success()
        });
    }

    chat.cluster[2].wait_for_exit()?;
    Ok(())
}
