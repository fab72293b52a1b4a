//! Nodes and clients that run as different users of one machine.

mod needs_setuid {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::os::unix::fs::fchown;
    use std::process::Stdio;

    use processes::{Capture, Process};
    use socket2::{Domain, Socket, Type};
    use test_support::http::{get, send_on};
    use test_support::{TIMEOUT, free_address, free_ports, wait_until};

    use crate::starting::needs_setuid::SharedFolder;

    const ROOT: u32 = 0;
    const OWNER: u32 = 54323;
    const STRANGER: u32 = 54324;

    struct Node {
        process: Process,
        address: String,
        http_port: u16,
    }

    impl Node {
        fn start(folder: &SharedFolder, user: u32, start: &str, flags: &[&str]) -> Self {
            let address = free_address();
            let http_port = free_ports(1).unwrap()[0];

            let mut command = folder.command_as(user);
            command.args([
                "node",
                "--plain",
                "--at",
                &address,
                "--cluster-start",
                start,
            ]);
            command.args(["--http", &format!("127.0.0.1:{http_port}")]);
            command
                .arg("--data")
                .arg(folder.path_for_all(&http_port.to_string()));
            command
                .args(flags)
                .stdin(Stdio::piped())
                .stdout(Stdio::null());

            Self {
                process: Process::start("node", command, Capture::in_memory().ok()).unwrap(),
                address,
                http_port,
            }
        }

        fn ready(self) -> Self {
            wait_until("the node to be ready", || {
                assert_eq!(
                    self.process.exit_status(),
                    None,
                    "{}",
                    self.process.read_log()
                );
                get(self.http_port, "/readyz").is_ok()
            });
            self
        }

        fn join(&self) -> String {
            format!("join={}", self.address)
        }

        /// Returns the status with which the node answers when `user` asks for a backup.
        fn backup_status(&self, user: u32) -> u16 {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            fchown(&socket, Some(user), None).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket
                .connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, self.http_port)).into())
                .unwrap();

            let response = send_on(socket.into(), "GET /v1/node/backup", &[], "").unwrap();
            let status = response.status;
            // The node refuses the next backup while this download is unfinished.
            response.text().unwrap();
            status
        }
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn only_the_own_user_and_root_get_a_backup_and_another_user_cannot_join() {
        let folder = SharedFolder::new("users");
        let first = Node::start(&folder, OWNER, "lead", &[]).ready();
        let statuses = [OWNER, ROOT, STRANGER].map(|user| first.backup_status(user));
        assert_eq!(statuses, [200, 200, 403]);

        let stranger = Node::start(&folder, STRANGER, &first.join(), &[]);
        let code = stranger.process.wait(TIMEOUT).unwrap().code();
        let log = stranger.process.read_log();
        assert_eq!(code, Some(2), "{log}");
        assert!(
            log.contains(&format!("user {STRANGER}: run all nodes as one user")),
            "{log}"
        );

        let second = Node::start(&folder, OWNER, &first.join(), &[]).ready();
        assert_eq!(second.backup_status(STRANGER), 403);
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn a_node_that_waits_for_its_cluster_refuses_another_user() {
        let folder = SharedFolder::new("waiting-users");
        let waiting = Node::start(&folder, OWNER, "join", &[]);

        let stranger = Node::start(&folder, STRANGER, &waiting.join(), &[]);
        stranger.process.wait(TIMEOUT).unwrap();
        let log = stranger.process.read_log();
        assert!(log.contains("run all nodes as one user"), "{log}");
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn a_secret_or_a_trusted_network_lets_nodes_run_as_different_users() {
        let folder = SharedFolder::new("trusted-users");
        let with_secret = |user: u32| {
            let file = folder.path_for_all(&format!("{user}.secret"));
            test_support::write_private(&file, "s".repeat(40));
            std::os::unix::fs::chown(&file, Some(user), None).unwrap();
            format!("--cluster-secret-file={}", file.display())
        };

        for [own, other] in [
            [OWNER, STRANGER].map(with_secret),
            ["--insecure"; 2].map(str::to_owned),
        ] {
            let first = Node::start(&folder, OWNER, "lead", &[&own]).ready();
            Node::start(&folder, STRANGER, &first.join(), &[&other]).ready();
        }
    }
}
