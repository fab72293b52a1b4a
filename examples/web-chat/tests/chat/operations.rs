//! Outages, exit codes, the log and raftctl.

use anyhow::{Context as _, Result};
use processes::Signal;
use test_support::{TIMEOUT, wait_for, wait_until};

use crate::client::{Client, Socket};
use crate::cluster::Cluster;

#[test]
fn a_node_without_a_majority_closes_its_sockets_and_logs_a_warning() -> Result<()> {
    let mut cluster = Cluster::start(3, "--timeout-seconds 3")?;
    let port = cluster.web_ports[0];
    let mut socket = wait_for(TIMEOUT, || Socket::open(port, "").ok()).context("no socket")?;

    cluster.stop(1, Signal::KILL)?;
    cluster.stop(2, Signal::KILL)?;
    assert_ne!(socket.wait_for_close()?, "");

    let error = Socket::open(port, "").err().unwrap();
    assert!(error.to_string().contains("503"), "{error}");
    assert!(matches!(cluster.claim(0, "ann", "key")?.status, 503 | 504));
    wait_until("a warning", || {
        cluster.processes[0].read_log().contains("[WARN  raft_")
    });

    cluster.restart(1)?;
    Client::new("ann", &[port]).write()
}

#[test]
fn a_signal_ends_the_process_cleanly_despite_an_open_socket() -> Result<()> {
    for signal in [Signal::INT, Signal::TERM] {
        let cluster = Cluster::start(1, "")?;
        let mut client = Client::new("ann", &cluster.web_ports);
        client.write()?;

        assert_eq!(cluster.stop(0, signal)?.code(), Some(0));
        assert!(!cluster.processes[0].read_log().contains("ERROR"));
    }
    Ok(())
}

#[test]
fn the_process_exits_when_its_node_fails() -> Result<()> {
    let cluster = Cluster::start(1, "")?;
    let folder = cluster.data_folder(0);

    std::fs::rename(&folder, folder.with_extension("moved"))?;
    wait_until("the exit", || {
        let _ = cluster.claim(0, "ann", "key");
        cluster.processes[0].exit_status().is_some()
    });

    assert_eq!(cluster.processes[0].wait(TIMEOUT)?.code(), Some(1));
    Ok(())
}

#[test]
#[ignore = "needs the path of raftctl in RAFTCTL"]
fn raftctl_administers_the_chat() -> Result<()> {
    let program = std::env::var("RAFTCTL").context("RAFTCTL")?;
    let cluster = Cluster::start(3, "")?;
    let url = format!("http://127.0.0.1:{}", cluster.admin_ports[0]);
    Client::new("ann", &cluster.web_ports).write()?;

    let report = cluster.report(2)?;
    let remove = format!("remove {}", report["node"]["id"].as_str().unwrap());
    for words in ["status", "compare", "snapshot", &remove] {
        // These commands need healthy members.
        wait_until(words, || {
            let mut command = processes::command(&program);
            command.args(["--node", &url]).args(words.split(' '));

            let output = processes::run("raftctl", command, TIMEOUT).unwrap();
            print!("{}{}", output.stdout, output.stderr);
            output.status.success()
        });
    }

    cluster.processes[2].wait(TIMEOUT)?;
    Ok(())
}
