//! A node whose disk is full exits with 1, so that its supervisor restarts it until the disk has space again.

mod needs_mount {
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::path::PathBuf;
    use std::process::Stdio;

    use processes::{Capture, Process, Signal, command};
    use test_support::{TIMEOUT, free_ports, http, wait_for};

    /// A program, and requests that add about 100 KB to its state.
    struct Program {
        path: &'static str,
        store: &'static str,
        write_route: &'static str,
        /// `VALUE` stands for the large value.
        write_body: &'static str,
    }

    const KV: Program = Program {
        path: env!("CARGO_BIN_EXE_kv"),
        store: "segments",
        write_route: "PUT /kv/key",
        write_body: "VALUE",
    };

    const ORDERS: Program = Program {
        path: env!("CARGO_BIN_EXE_orders"),
        store: "segments",
        write_route: "POST /v1/commands",
        write_body: r#"{"Place": {"item": "VALUE"}}"#,
    };

    #[cfg(feature = "rocksdb")]
    const DOCUMENTS: Program = Program {
        path: env!("CARGO_BIN_EXE_documents"),
        store: "rocksdb",
        write_route: "POST /v1/commands",
        write_body: r#"{"Put": {"id": "a", "document": {"text": ["VALUE"]}}}"#,
    };

    /// What a full disk lacks.
    #[derive(Clone, Copy, Debug)]
    enum Shortage {
        Bytes,
        Files,
    }

    /// A small tmpfs, which exists as long as the process that has mounted it.
    struct Disk {
        /// The mount, as other processes can reach it.
        path: PathBuf,
        owner: Process,
        _folder: tempfile::TempDir,
    }

    impl Disk {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let script = "mkdir disk && mount -t tmpfs -o size=24M,nr_inodes=200,mode=700 tmpfs disk \
                          && mkdir disk/filler && exec sleep 3600";
            let mut mount = command("unshare");
            mount
                .args(["--mount", "sh", "-c", script])
                .current_dir(&folder);
            let owner = Process::start("the disk", mount, None).unwrap();

            let path = PathBuf::from(format!("/proc/{}/cwd/disk", owner.pid()));
            assert!(wait_for(TIMEOUT, || fs::metadata(path.join("filler")).ok()).is_some());
            Self {
                path,
                owner,
                _folder: folder,
            }
        }

        fn filler(&self, number: u32) -> PathBuf {
            self.path.join(format!("filler/{number}"))
        }

        /// Takes all free bytes or files.
        fn fill(&self, shortage: Shortage) {
            let is_full = match shortage {
                Shortage::Bytes => {
                    let mut file = File::create(self.filler(0)).unwrap();
                    (0..2000).any(|_| file.write_all(&vec![1; 64 << 10]).is_err())
                }
                Shortage::Files => {
                    (0..200).any(|number| File::create(self.filler(number)).is_err())
                }
            };
            assert!(is_full);
        }

        /// Frees a little more in each `round`, so that the starts fail at different steps.
        fn free_some(&self, shortage: Shortage, round: u32) {
            match shortage {
                Shortage::Bytes => {
                    let file = File::options().write(true).open(self.filler(0)).unwrap();
                    let len = file.metadata().unwrap().len();
                    file.set_len(len.saturating_sub(4096 << round)).unwrap();
                }
                Shortage::Files => fs::remove_file(self.filler(round)).unwrap(),
            }
        }

        fn free_all(&self) {
            for file in fs::read_dir(self.path.join("filler")).unwrap() {
                fs::remove_file(file.unwrap().path()).unwrap();
            }
        }
    }

    /// The only node of a cluster, on its own disk.
    struct Node {
        program: Program,
        disk: Disk,
        ports: Vec<u16>,
    }

    impl Node {
        fn new(program: Program) -> Self {
            Self {
                program,
                disk: Disk::new(),
                ports: free_ports(2).unwrap(),
            }
        }

        /// Returns the process once it has accepted a write, or `None` if it has exited as it should.
        fn start(&self) -> Option<Process> {
            let mut node = command("nsenter");
            node.args([
                "--mount",
                "--wd",
                "--target",
                &self.disk.owner.pid().to_string(),
            ]);
            node.arg(self.program.path)
                .args(["--store", self.program.store]);
            node.args(["--data=disk/data", "--propose-timeout=60s"]);
            node.stdout(Stdio::null());
            // With a list of peers, a new node does not wait to see whether a cluster expects it.
            node.args(["--id=1", &format!("--peers=1=127.0.0.1:{}", self.ports[0])]);
            node.arg(format!("--http=127.0.0.1:{}", self.ports[1]));
            let process = Process::start("the node", node, Capture::in_memory().ok()).unwrap();

            let has_written = wait_for(TIMEOUT, || match process.exit_status() {
                Some(_) => Some(false),
                None => self.write().then_some(true),
            });
            if has_written == Some(true) {
                return Some(process);
            }

            assert_exits_for_a_restart(&process);
            None
        }

        fn write(&self) -> bool {
            let body = self
                .program
                .write_body
                .replace("VALUE", &"x".repeat(100_000));
            self.send(self.program.write_route, &body)
        }

        fn send(&self, route: &str, body: &str) -> bool {
            let answer = http::exchange(self.ports[1], route, &[], body);
            answer.is_ok_and(|(status, _)| status < 300)
        }

        /// Fills the disk, and restarts the node as a supervisor would, while the space returns in small steps.
        fn restart_until_it_has_space(&self, shortage: Shortage) -> Process {
            self.disk.fill(shortage);
            for round in 0..50 {
                if let Some(process) = self.start() {
                    self.disk.free_all();
                    return process;
                }
                self.disk.free_some(shortage, round);
            }
            panic!("the node does not start");
        }
    }

    #[track_caller]
    fn assert_exits_for_a_restart(process: &Process) {
        let status = process.wait(TIMEOUT).unwrap();
        let log = process.read_log();
        assert_eq!(status.code(), Some(1), "{log}");

        // The manual leads from these words to its section about a full disk.
        let error = log.lines().rfind(|line| line.starts_with("Error: "));
        let phrases = ["No space left on device", "database or disk is full"];
        let names_cause = |line: &str| phrases.iter().any(|phrase| line.contains(phrase));
        assert!(error.is_some_and(names_cause), "{log}");
    }

    fn kill(process: &Process) {
        process.signal(Signal::KILL);
        process.wait(TIMEOUT).unwrap();
    }

    fn check_starts_on_a_full_disk(program: Program, shortage: Shortage) {
        let node = Node::new(program);
        kill(&node.restart_until_it_has_space(shortage));

        // The node fails while it runs, and then at each start.
        let process = node.start().unwrap();
        assert!(node.send("POST /v1/node/snapshot", ""));
        node.disk.fill(Shortage::Bytes);
        assert!((0..1000).any(|_| !node.write()));
        assert_exits_for_a_restart(&process);
        node.disk.free_all();
        kill(&node.restart_until_it_has_space(shortage));

        // After a clean stop, a database has to create its temporary files again.
        let process = node.start().unwrap();
        process.signal(Signal::TERM);
        assert!(process.wait(TIMEOUT).unwrap().success());
        kill(&node.restart_until_it_has_space(shortage));

        // This start restores the database from the snapshot.
        if fs::remove_dir_all(node.disk.path.join("data/state")).is_ok() {
            kill(&node.restart_until_it_has_space(shortage));
        }
    }

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_node_with_segments_returns_when_its_disk_has_space() {
        check_starts_on_a_full_disk(KV, Shortage::Bytes);
        check_starts_on_a_full_disk(KV, Shortage::Files);
    }

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_node_with_sqlite_returns_when_its_disk_has_space() {
        check_starts_on_a_full_disk(ORDERS, Shortage::Bytes);
        check_starts_on_a_full_disk(ORDERS, Shortage::Files);
    }

    #[test]
    #[cfg(feature = "rocksdb")]
    #[ignore = "needs root on Linux, to mount"]
    fn a_node_with_its_log_and_its_state_in_rocksdb_returns_when_its_disk_has_space() {
        check_starts_on_a_full_disk(DOCUMENTS, Shortage::Bytes);
        check_starts_on_a_full_disk(DOCUMENTS, Shortage::Files);
    }

    /// Only one further file becomes free before each start.
    #[test]
    #[cfg(feature = "rocksdb")]
    #[ignore = "needs root on Linux, to mount"]
    fn failed_starts_of_rocksdb_do_not_use_up_the_space_that_returns() {
        for store in ["rocksdb", "segments"] {
            let node = Node::new(Program { store, ..DOCUMENTS });
            kill(&node.start().unwrap());
            node.disk.fill(Shortage::Files);

            let has_started = (0..25).any(|round| {
                node.disk.free_some(Shortage::Files, round);
                node.start().is_some()
            });
            assert!(has_started, "{store}");
        }
    }
}
