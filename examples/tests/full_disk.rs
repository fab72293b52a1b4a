//! A node whose disk is full exits with 1, so that its supervisor restarts it until the disk has space again.

mod needs_mount {
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::path::{Path, PathBuf};

    use processes::{Cluster, Node, Process, Signal, command};
    use test_support::{TIMEOUT, http, wait_for};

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
    }

    impl Disk {
        /// Mounts the disk at `disk` in `folder`.
        fn new(folder: &Path) -> Self {
            let script = "mkdir disk && mount -t tmpfs -o size=24M,nr_inodes=200,mode=700 tmpfs disk \
                          && mkdir disk/filler && exec sleep 3600";
            let mut mount = command("unshare");
            mount
                .args(["--mount", "sh", "-c", script])
                .current_dir(folder);
            let owner = Process::start("the disk", mount, None).unwrap();

            let path = PathBuf::from(format!("/proc/{}/cwd/disk", owner.pid()));
            assert!(wait_for(TIMEOUT, || fs::metadata(path.join("filler")).ok()).is_some());
            Self { path, owner }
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
    struct Scenario {
        program: Program,
        disk: Disk,
        cluster: Cluster,
    }

    impl Scenario {
        fn new(program: Program) -> Self {
            // With a list of peers, a new node does not wait to see whether a cluster expects it.
            let cluster = Cluster::new(program.path, 1).unwrap();
            let mut cluster = cluster.with_fixed_ids().with_http();
            let disk = Disk::new(&cluster.folder);

            let owner = disk.owner.pid().to_string();
            cluster[0]
                .args(["--data=disk/data", "--store", program.store])
                .wrap(["nsenter", "--mount", "--wd", "--target", &owner]);
            Self {
                program,
                disk,
                cluster,
            }
        }

        /// Returns `true` once the node has accepted a write, or `false` if it has exited as it should.
        fn start(&mut self) -> bool {
            self.cluster[0].start().unwrap();
            let has_written = self.cluster[0]
                .wait_until("a write", || self.write())
                .is_ok();
            if !has_written {
                assert_exits_for_a_restart(&self.cluster[0]);
            }
            has_written
        }

        fn write(&self) -> bool {
            let body = self
                .program
                .write_body
                .replace("VALUE", &"x".repeat(100_000));
            self.send(self.program.write_route, &body)
        }

        fn send(&self, route: &str, body: &str) -> bool {
            let answer = http::exchange(self.cluster[0].http_port, route, &[], body);
            answer.is_ok_and(|(status, _)| status < 300)
        }

        /// Fills the disk, and restarts the node as a supervisor would, while the space returns in small steps. Kills
        /// the node once it runs.
        fn restart_until_it_has_space(&mut self, shortage: Shortage) {
            self.disk.fill(shortage);
            for round in 0..50 {
                if self.start() {
                    self.disk.free_all();
                    self.cluster[0].process().signal(Signal::KILL);
                    self.cluster[0].wait_for_exit().unwrap();
                    return;
                }
                self.disk.free_some(shortage, round);
            }
            panic!("the node does not start");
        }
    }

    #[track_caller]
    fn assert_exits_for_a_restart(node: &Node) {
        let status = node.wait_for_exit().unwrap();
        let log = node.log();
        assert_eq!(status.code(), Some(1), "{log}");

        // The manual leads from these words to its section about a full disk.
        let error = log.lines().rfind(|line| line.starts_with("Error: "));
        let phrases = ["No space left on device", "database or disk is full"];
        let names_cause = |line: &str| phrases.iter().any(|phrase| line.contains(phrase));
        assert!(error.is_some_and(names_cause), "{log}");
    }

    fn check_starts_on_a_full_disk(program: Program, shortage: Shortage) {
        let mut scenario = Scenario::new(program);
        scenario.restart_until_it_has_space(shortage);

        // The node fails while it runs, and then at each start.
        assert!(scenario.start());
        assert!(scenario.send("POST /v1/node/snapshot", ""));
        scenario.disk.fill(Shortage::Bytes);
        assert!((0..1000).any(|_| !scenario.write()));
        assert_exits_for_a_restart(&scenario.cluster[0]);
        scenario.disk.free_all();
        scenario.restart_until_it_has_space(shortage);

        // After a clean stop, a database has to create its temporary files again.
        assert!(scenario.start());
        scenario.cluster[0].stop().unwrap();
        scenario.restart_until_it_has_space(shortage);

        // This start restores the database from the snapshot.
        if fs::remove_dir_all(scenario.disk.path.join("data/state")).is_ok() {
            scenario.restart_until_it_has_space(shortage);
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
            let mut scenario = Scenario::new(Program { store, ..DOCUMENTS });
            assert!(scenario.start());
            scenario.cluster[0].kill().unwrap();
            scenario.disk.fill(Shortage::Files);

            let has_started = (0..25).any(|round| {
                scenario.disk.free_some(Shortage::Files, round);
                scenario.start()
            });
            assert!(has_started, "{store}");
        }
    }
}
