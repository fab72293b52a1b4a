//! Tests startups that must fail with exit code 2 and a helpful message, and unusual startups that must succeed.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use harness::chat::cluster::Cluster;
use harness::chat::node::{Node, NodeArgs, run_until_exit};
use processes::Signal;
use test_support::{free_ports, wait_for};

use crate::{TIMEOUT, assert_all_deliver, demo_chat_path, new_cluster, start_cluster};

/// Starts a node, and asserts that it exits with code 2 and that its log contains all of `words`.
fn assert_refused(spec: NodeArgs, words: &[&str]) {
    let (code, log) = run_until_exit(spec, TIMEOUT).unwrap();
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

fn node_spec(cluster: &mut Cluster, id: u64) -> NodeArgs {
    cluster.node_args_mut(id).unwrap().clone()
}

#[test]
fn a_new_cluster_waits_for_a_missing_node_and_logs_it() {
    let mut cluster = new_cluster("missing", 3);
    for id in [1, 2] {
        cluster.start(id).unwrap();
    }

    for node in cluster.running_nodes() {
        node.wait_log(&["wait", "3"], TIMEOUT).unwrap();
        let status = wait_for(TIMEOUT, || {
            let status = node.status(TIMEOUT).unwrap();
            let connected = status.members.iter().filter(|m| m.connected).count();
            (connected == 2).then_some(status)
        })
        .expect("a status that waits for node 3 alone");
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
    cluster.wait_leader(TIMEOUT).unwrap();
    early.wait_for_outcome(number, TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "complete");
}

#[test]
fn an_invalid_list_of_peers_is_refused() {
    let mut cluster = new_cluster("lists", 3);
    let mut twice = node_spec(&mut cluster, 1);
    twice.peers = "1=127.0.0.1:7001,2=127.0.0.1:7002,2=127.0.0.1:7003".into();
    assert_refused(twice, &["2", "twice"]);

    let mut same_address = node_spec(&mut cluster, 1);
    same_address.peers = "1=127.0.0.1:7001,2=127.0.0.1:7001".into();
    assert_refused(same_address, &["same address", "127.0.0.1:7001"]);

    let mut not_listed = node_spec(&mut cluster, 1);
    not_listed.id = 4;
    assert_refused(not_listed, &["4", "not in"]);

    let mut zero = node_spec(&mut cluster, 1);
    zero.peers = "0=127.0.0.1:7001,1=127.0.0.1:7002".into();
    assert_refused(zero, &["0"]);

    for nonsense in [
        "1=127.0.0.1",
        "1",
        "one=127.0.0.1:7001",
        "",
        "1=127.0.0.1:70001",
    ] {
        let mut spec = node_spec(&mut cluster, 1);
        spec.peers = nonsense.into();
        assert_refused(spec, &[]);
    }

    // None of the failed starts has created a data folder.
    assert!(!cluster.folder.join("node1").exists());
}

#[test]
fn an_address_in_use_is_refused() {
    let mut cluster = new_cluster("address", 3);
    let listener = TcpListener::bind(("127.0.0.1", free_ports(1).unwrap()[0])).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut spec = node_spec(&mut cluster, 1);
    spec.extra_args.extend(["--listen".into(), address.clone()]);
    assert_refused(spec, &[&address, "in use"]);
}

#[test]
fn a_second_process_on_a_folder_is_refused() {
    let (mut cluster, _) = start_cluster("locked", 3);
    let mut second = node_spec(&mut cluster, 2);
    second
        .extra_args
        .extend(["--listen".into(), test_support::free_address()]);
    second.log_path = cluster.folder.join("second.log");
    assert_refused(second, &["in use by another process"]);
    assert_all_deliver(&cluster, "after");
}

#[test]
fn a_folder_of_another_node_is_refused() {
    let (mut cluster, _) = start_cluster("other-node", 3);
    assert_all_deliver(&cluster, "before");
    cluster.kill(&[3]).unwrap();
    let mut wrong = node_spec(&mut cluster, 2);
    wrong.data_folder = cluster.folder.join("node3");
    wrong.log_path = cluster.folder.join("wrong.log");
    assert_refused(wrong, &["belongs to node 3", "node 2"]);
    cluster.start(3).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn an_unrelated_folder_is_refused_and_left_unchanged() {
    let mut cluster = new_cluster("not-empty", 3);
    let spec = node_spec(&mut cluster, 1);
    fs::create_dir_all(&spec.data_folder).unwrap();
    let letter = spec.data_folder.join("letter.txt");
    fs::write(&letter, "dear diary").unwrap();
    assert_refused(spec, &["letter.txt"]);
    assert_eq!(fs::read_to_string(letter).unwrap(), "dear diary");
}

#[test]
fn a_changed_list_of_peers_is_refused() {
    let (mut cluster, _) = start_cluster("other-list", 3);
    assert_all_deliver(&cluster, "before");
    cluster.kill(&[1]).unwrap();
    let mut longer = node_spec(&mut cluster, 1);
    longer.peers = format!("{},4=127.0.0.1:{}", longer.peers, free_ports(1).unwrap()[0]);
    assert_refused(longer, &["4"]);
    cluster.start(1).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn an_incomplete_folder_is_refused_and_the_others_continue() {
    let (mut cluster, _) = start_cluster("torn", 3);
    assert_all_deliver(&cluster, "before");
    cluster.kill(&[1, 2]).unwrap();

    let mut parts = 0;
    // The node must refuse to start if anything other than the lock file is missing from its data folder.
    let folder = cluster.folder.join("node1");
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.to_lowercase().contains("lock") {
            continue;
        }

        let aside = cluster.folder.join("aside");
        fs::rename(&path, &aside).unwrap();
        assert_refused(node_spec(&mut cluster, 1), &["node1"]);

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
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "without it");

    cluster.start(1).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "with it");
}

/// Runs a single-node cluster in the folder `data`, through a shell script in which the text `prepare` precedes the
/// `demo-chat` command. If the node starts, it is shut down cleanly. Returns the exit code and the log.
fn run_single_node(prepare: &str, demo_chat: &Path, data: &Path) -> (Option<i32>, String) {
    static NEXT_SCRIPT_NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NEXT_SCRIPT_NUMBER.fetch_add(1, Ordering::Relaxed);
    let script = data.with_extension(format!("{number}.sh"));
    // Write the script in a child process. Otherwise a concurrent fork could inherit the open handle, and running the
    // script would fail with ETXTBSY.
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

    let spec = NodeArgs {
        program_path: script.clone(),
        id: 1,
        sender_name: "alone".into(),
        peers: String::new(),
        address_and_join_list: Some((test_support::free_address(), None)),
        data_folder: data.to_owned(),
        extra_args: Vec::new(),
        log_path: script.with_extension("log"),
    };
    let node = Node::start(spec).unwrap();

    if node.status(TIMEOUT).is_ok() {
        node.signal(Signal::TERM);
    }
    let code = node.wait_exit(TIMEOUT).unwrap().code();
    let log = node.output.lock().log_text();
    (code, log)
}

#[test]
fn the_error_for_a_low_open_file_limit_explains_how_to_raise_it() {
    let mut cluster = new_cluster("files", 1);
    let data = node_spec(&mut cluster, 1).data_folder;
    let demo_chat = demo_chat_path();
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

pub(crate) mod needs_setuid {
    use harness::programs::copy_private_libraries;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    /// A folder that all users can access, with a copy of demo-chat and its libraries. It is removed on drop.
    pub(crate) struct SharedFolder {
        folder: PathBuf,
        demo_chat: PathBuf,
        /// The value of `LD_PRELOAD` that selects the copied libraries.
        preload: String,
    }

    impl SharedFolder {
        pub(crate) fn new(name: &str) -> Self {
            let folder = std::env::temp_dir().join(format!("raft-{name}-{}", std::process::id()));
            fs::create_dir(&folder).unwrap();
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
            let demo_chat = folder.join("demo-chat");
            // Copy in a child process. If this process wrote the file, a concurrent fork could inherit the open handle,
            // and running the file would fail with ETXTBSY.
            let copied = Command::new("cp")
                .args([&crate::demo_chat_path(), &demo_chat])
                .status();
            assert!(copied.unwrap().success());

            let mut preload = String::new();
            for name in copy_private_libraries(&demo_chat_path(), &folder).unwrap() {
                preload += &format!("{} ", folder.join(name).display());
            }
            Self {
                folder,
                demo_chat,
                preload,
            }
        }

        /// Runs the copy of demo-chat like [`run_single_node`].
        fn run_node(&self, prepare: &str, data: &Path) -> (Option<i32>, String) {
            let prepare = format!("{prepare} env LD_PRELOAD='{}'", self.preload);
            run_single_node(&prepare, &self.demo_chat, data)
        }

        /// Describes a node that runs the copy of demo-chat as `user`, in the group with the same id.
        pub(crate) fn node_of(&self, user: u32) -> processes::Node {
            static COUNT: AtomicU32 = AtomicU32::new(0);
            let name = format!("node{}", COUNT.fetch_add(1, Ordering::Relaxed));
            let folder = self.path_for_all("");

            let mut node = processes::Node::new(&self.demo_chat, &folder, &name).unwrap();
            node.args(["node", "--plain"]).wrap([
                "setpriv",
                &format!("--reuid={user}"),
                &format!("--regid={user}"),
                "--clear-groups",
                "--pdeathsig=KILL",
                "env",
                &format!("LD_PRELOAD={}", self.preload),
            ]);
            node
        }

        /// Returns a path in a subfolder in which every user can create files.
        pub(crate) fn path_for_all(&self, name: &str) -> PathBuf {
            let shared = self.folder.join("shared");
            fs::create_dir_all(&shared).unwrap();
            fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).unwrap();
            shared.join(name)
        }

        /// Creates a subfolder that root owns, with this group and mode.
        fn create_root_owned_folder(&self, group: u32, mode: u32) -> PathBuf {
            let dir = self.folder.join(format!("{mode:o}"));
            fs::create_dir(&dir).unwrap();
            chown(&dir, Some(0), Some(group)).unwrap();
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
            dir
        }
    }

    impl Drop for SharedFolder {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }

    fn permission_bits(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    /// Imitates a Kubernetes volume: root owns the folder, and a group (`fsGroup`) or all users (`emptyDir`) can write to
    /// it.
    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn a_writable_folder_of_another_user_is_accepted() {
        let volume = SharedFolder::new("volume");
        let other = "exec setpriv --reuid=54321 --regid=54321 --groups=2000";
        for bits in [0o2775, 0o2777] {
            let data = volume.create_root_owned_folder(2000, bits);
            let (code, log) = volume.run_node(other, &data);
            assert_eq!(code, Some(0), "{log}");
            let warning = format!("its mode stays {bits:o}");
            assert_eq!(log.matches(&warning).count(), 1, "{log}");
            assert_eq!(permission_bits(&data), bits);
            // Other users cannot access the files in the folder.
            for file in fs::read_dir(&data).unwrap() {
                let path = file.unwrap().path();
                assert_eq!(permission_bits(&path) & 0o077, 0, "{}", path.display());
            }
            let (code, log) = volume.run_node(other, &data);
            assert_eq!(code, Some(0), "{log}");
            assert!(!log.contains(&warning), "said once: {log}");
        }
        let data = volume.create_root_owned_folder(2000, 0o2755);
        let (code, log) = volume.run_node(other, &data);
        assert_eq!(code, Some(2), "{log}");
        assert!(log.contains("give this user write access"), "{log}");
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn the_error_for_a_low_thread_limit_names_the_limit_to_raise() {
        let volume = SharedFolder::new("threads");
        let data = volume.create_root_owned_folder(54322, 0o2770);
        let limited = |threads: u32| {
            let user = "setpriv --reuid=54322 --regid=54322 --clear-groups";
            volume.run_node(&format!("exec prlimit --nproc={threads} {user}"), &data)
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
}
