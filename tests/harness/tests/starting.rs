//! Tests startups that must fail with exit code 2 and a helpful message, and unusual startups that must succeed.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use harness::chat::cluster::{Cluster, SHORT_TIMEOUT};
use harness::chat::node::{Node, Spec, run_to_end};
use processes::Signal;
use processes::free_ports;

use crate::{WAIT, check_cluster, cluster, demo_chat, start_cluster};

/// Starts a node, and asserts that it exits with code 2 and that its log contains all of `words`.
fn assert_refused(spec: Spec, words: &[&str]) {
    let (code, log) = run_to_end(spec, SHORT_TIMEOUT).unwrap();
    assert_eq!(code, Some(2), "{log}");
    let lower = log.to_lowercase();
    for word in words {
        assert!(
            lower.contains(&word.to_lowercase()),
            "no {word:?} in:\n{log}"
        );
    }
    assert!(!lower.contains("panicked"), "{log}");
}

fn spec(cluster: &mut Cluster, id: u64) -> Spec {
    cluster.spec(id).unwrap().clone()
}

#[test]
fn a_first_start_waits_for_the_missing_node_and_says_so() {
    let mut cluster = cluster("missing", 3);
    for id in [1, 2] {
        cluster.start(id).unwrap();
    }
    for node in cluster.running() {
        node.logged(&["wait", "3"], WAIT).unwrap();
        let status = node
            .wait(WAIT, "a status that waits for node 3 alone", |printed| {
                node.command("/status");
                let (status, _) = printed.statuses.back()?;
                let others = status.members.iter().filter(|m| m.connected).count();
                (others == 2).then(|| status.clone())
            })
            .unwrap();
        assert_eq!(status.phase, "forming");
        let waiting_for = status.waiting_for.to_string();
        assert!(waiting_for.contains('3'), "{waiting_for}");
        assert_eq!((status.leader, status.commit), (None, 0), "{status:?}");
    }
    // A message that is sent before the cluster forms is queued, not lost.
    let early = cluster.node(1).unwrap();
    let number = early.send("said early");
    std::thread::sleep(Duration::from_millis(300));
    cluster.start(3).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    early.outcome(number, WAIT).unwrap();
    check_cluster(&cluster, "complete");
}

#[test]
fn an_invalid_list_of_peers_is_refused() {
    let mut cluster = cluster("lists", 3);
    let mut twice = spec(&mut cluster, 1);
    twice.peers = "1=127.0.0.1:7001,2=127.0.0.1:7002,2=127.0.0.1:7003".into();
    assert_refused(twice, &["2", "twice"]);
    let mut same_address = spec(&mut cluster, 1);
    same_address.peers = "1=127.0.0.1:7001,2=127.0.0.1:7001".into();
    assert_refused(same_address, &["same address", "127.0.0.1:7001"]);
    let mut not_listed = spec(&mut cluster, 1);
    not_listed.id = 4;
    assert_refused(not_listed, &["4", "not in"]);
    let mut zero = spec(&mut cluster, 1);
    zero.peers = "0=127.0.0.1:7001,1=127.0.0.1:7002".into();
    assert_refused(zero, &["0"]);
    for nonsense in [
        "1=127.0.0.1",
        "1",
        "one=127.0.0.1:7001",
        "",
        "1=127.0.0.1:70001",
    ] {
        let mut spec = spec(&mut cluster, 1);
        spec.peers = nonsense.into();
        assert_refused(spec, &[]);
    }
    // None of the failed starts has created a data folder.
    assert!(!cluster.folder.join("node1").exists());
}

#[test]
fn an_address_in_use_is_refused() {
    let mut cluster = cluster("address", 3);
    let listener = TcpListener::bind(("127.0.0.1", free_ports(1).unwrap()[0])).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut spec = spec(&mut cluster, 1);
    spec.args = vec!["--listen".into(), address.clone()];
    assert_refused(spec, &[&address, "in use"]);
}

#[test]
fn a_second_process_on_a_folder_is_refused() {
    let (mut cluster, _) = start_cluster("locked", 3);
    let mut second = spec(&mut cluster, 2);
    second.args = vec![
        "--listen".into(),
        format!("127.0.0.1:{}", free_ports(1).unwrap()[0]),
    ];
    second.log = cluster.folder.join("second.log");
    assert_refused(second, &["in use by another process"]);
    check_cluster(&cluster, "after");
}

#[test]
fn a_folder_of_another_node_is_refused() {
    let (mut cluster, _) = start_cluster("other-node", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[3]).unwrap();
    let mut wrong = spec(&mut cluster, 2);
    wrong.data = cluster.folder.join("node3");
    wrong.log = cluster.folder.join("wrong.log");
    assert_refused(wrong, &["belongs to node 3", "node 2"]);
    cluster.start(3).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "after");
}

#[test]
fn an_unrelated_folder_is_refused_and_left_unchanged() {
    let mut cluster = cluster("not-empty", 3);
    let spec = spec(&mut cluster, 1);
    fs::create_dir_all(&spec.data).unwrap();
    let letter = spec.data.join("letter.txt");
    fs::write(&letter, "dear diary").unwrap();
    assert_refused(spec, &["letter.txt"]);
    assert_eq!(fs::read_to_string(letter).unwrap(), "dear diary");
}

#[test]
fn a_changed_list_of_peers_is_refused() {
    let (mut cluster, _) = start_cluster("other-list", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[1]).unwrap();
    let mut longer = spec(&mut cluster, 1);
    longer.peers = format!("{},4=127.0.0.1:{}", longer.peers, free_ports(1).unwrap()[0]);
    assert_refused(longer, &["4"]);
    cluster.start(1).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "after");
}

#[test]
fn an_incomplete_folder_is_refused_and_the_others_continue() {
    let (mut cluster, _) = start_cluster("torn", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[1, 2]).unwrap();
    let mut parts = 0;
    // The node needs everything in its folder except the lock.
    let folder = cluster.folder.join("node1");
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.to_lowercase().contains("lock") {
            continue;
        }
        let aside = cluster.folder.join("aside");
        fs::rename(&path, &aside).unwrap();
        assert_refused(spec(&mut cluster, 1), &["node1"]);
        if path.exists() {
            let remove = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            remove.unwrap();
        }
        fs::rename(&aside, &path).unwrap();
        parts += 1;
    }
    assert!(
        parts >= 2,
        "database and mark were expected in {}",
        folder.display()
    );
    cluster.start(2).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "without it");
    cluster.start(1).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "with it");
}

/// A folder that all users can access, with a copy of demo-chat. It is removed on drop.
struct Volume {
    folder: PathBuf,
    demo_chat: PathBuf,
}

impl Volume {
    fn new(name: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("raft-{name}-{}", std::process::id()));
        fs::create_dir(&folder).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
        let demo_chat = folder.join("demo-chat");
        // Copy in a child process. If this process wrote the file, a concurrent fork could inherit the open handle,
        // and running the file would fail with ETXTBSY.
        let copied = Command::new("cp")
            .args([&crate::demo_chat(), &demo_chat])
            .status();
        assert!(copied.unwrap().success());
        Self { folder, demo_chat }
    }

    /// Creates a subfolder that root owns, with this group and mode.
    fn owned_by_root(&self, group: u32, mode: u32) -> PathBuf {
        let dir = self.folder.join(format!("{mode:o}"));
        fs::create_dir(&dir).unwrap();
        chown(&dir, Some(0), Some(group)).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        dir
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

/// Runs a single-node cluster on `data`, through a shell script that puts `prepare` before the command. If the node
/// starts, it is shut down cleanly. Returns the exit code and the log.
fn run_single_node(prepare: &str, demo_chat: &Path, data: &Path) -> (Option<i32>, String) {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let script = data.with_extension(format!("{number}.sh"));
    // Write the script in a child process, for the reason given in `Volume::new`.
    let text = format!("#!/bin/sh\n{prepare} {} \"$@\"", demo_chat.display());
    let written = Command::new("sh")
        .args([
            "-c",
            "mkdir -p \"${2%/*}\" && echo \"$1\" >\"$2\" && chmod 755 \"$2\"",
            "sh",
            &text,
        ])
        .arg(&script)
        .status();
    assert!(written.unwrap().success());
    let spec = Spec {
        demo_chat: script.clone(),
        id: 1,
        name: "alone".into(),
        peers: String::new(),
        at: Some((format!("127.0.0.1:{}", free_ports(1).unwrap()[0]), None)),
        data: data.to_owned(),
        args: Vec::new(),
        log: script.with_extension("log"),
    };
    let node = Node::start(spec).unwrap();
    if node.status(WAIT).is_ok() {
        node.signal(Signal::TERM);
    }
    let code = node.wait_exit(WAIT).unwrap().code();
    let log = node.output.lock().log_text();
    (code, log)
}

/// As in a Kubernetes volume: root owns the folder, and a group (`fsGroup`) or all users (`emptyDir`) can write to it.
#[test]
fn a_writable_folder_of_another_user_is_accepted() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("not tested: only root can start a node as another user");
        return;
    }
    let volume = Volume::new("volume");
    let other = "exec setpriv --reuid=54321 --regid=54321 --groups=2000";
    for bits in [0o2775, 0o2777] {
        let data = volume.owned_by_root(2000, bits);
        let (code, log) = run_single_node(other, &volume.demo_chat, &data);
        assert_eq!(code, Some(0), "{log}");
        let warning = format!("its mode stays {bits:o}");
        assert_eq!(log.matches(&warning).count(), 1, "{log}");
        assert_eq!(mode(&data), bits);
        // Other users cannot access the files in the folder.
        for file in fs::read_dir(&data).unwrap() {
            let path = file.unwrap().path();
            assert_eq!(mode(&path) & 0o077, 0, "{}", path.display());
        }
        let (code, log) = run_single_node(other, &volume.demo_chat, &data);
        assert_eq!(code, Some(0), "{log}");
        assert!(!log.contains(&warning), "said once: {log}");
    }
    let data = volume.owned_by_root(2000, 0o2755);
    let (code, log) = run_single_node(other, &volume.demo_chat, &data);
    assert_eq!(code, Some(2), "{log}");
    assert!(log.contains("give this user write access"), "{log}");
}

#[test]
fn a_low_file_limit_is_an_error_that_says_how_to_raise_it() {
    let mut cluster = cluster("files", 1);
    let data = spec(&mut cluster, 1).data;
    let demo_chat = demo_chat();
    let remedy = "ulimit -n 1024";
    let mut refused = 0;
    for limit in [24, 40, 64, 80, 128] {
        let few = format!("ulimit -S -n {limit}; exec");
        let (code, log) = run_single_node(&few, &demo_chat, &data);
        assert!(!log.contains("panicked"), "{limit}: {log}");
        if code == Some(0) {
            continue;
        }
        assert_eq!(code, Some(2), "{limit}: {log}");
        assert!(log.contains(remedy), "{limit}: {log}");
        refused += 1;
        if refused == 1 {
            let (code, log) = run_single_node(&format!("{remedy}; exec"), &demo_chat, &data);
            assert_eq!(code, Some(0), "{log}");
        }
    }
    assert!((1..5).contains(&refused), "{refused}");
}

#[test]
fn too_few_threads_are_an_error_that_says_which_limit_to_raise() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("not tested: only root can start a node as another user");
        return;
    }
    let volume = Volume::new("threads");
    let data = volume.owned_by_root(54322, 0o2770);
    let limited = |threads: u32| {
        let user = "setpriv --reuid=54322 --regid=54322 --clear-groups";
        run_single_node(
            &format!("exec prlimit --nproc={threads} {user}"),
            &volume.demo_chat,
            &data,
        )
    };
    let mut refused = 0;
    for threads in [6, 10, 14, 18, 32] {
        let (code, log) = limited(threads);
        assert!(!log.contains("panicked"), "{threads}: {log}");
        if code != Some(0) {
            assert_eq!(code, Some(2), "{threads}: {log}");
            assert!(log.contains("raise the limit of its user"), "{log}");
            refused += 1;
        }
    }
    assert!((1..5).contains(&refused), "{refused}");
}
