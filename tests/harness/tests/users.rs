//! Nodes and clients that run as different users of one machine.

mod needs_setuid {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::os::unix::fs::fchown;

    use processes::Node;
    use socket2::{Domain, Socket, Type};
    use test_support::TIMEOUT;
    use test_support::http::send_on;

    use crate::starting::needs_setuid::SharedFolder;

    const ROOT: u32 = 0;
    const OWNER: u32 = 54323;
    const STRANGER: u32 = 54324;

    fn start(folder: &SharedFolder, user: u32, start: &str, flags: &[&str]) -> Node {
        let mut node = folder.node_of(user);
        node.args([
            format!("--at={}", node.address),
            format!("--http=127.0.0.1:{}", node.http_port),
            format!("--data={}", node.data.display()),
            format!("--cluster-start={start}"),
        ]);
        node.args(flags).start().unwrap();
        node
    }

    fn ready(node: Node) -> Node {
        node.wait_until_ready().unwrap();
        node
    }

    fn join(member: &Node) -> String {
        format!("join={}", member.address)
    }

    /// Returns the status with which the node answers when `user` asks for a backup.
    fn backup_status(node: &Node, user: u32) -> u16 {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        fchown(&socket, Some(user), None).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
            .connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, node.http_port)).into())
            .unwrap();

        let response = send_on(socket.into(), "GET /v1/node/backup", &[], "").unwrap();
        let status = response.status;
        // The node refuses the next backup while this download is unfinished.
        response.text().unwrap();
        status
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn only_the_own_user_and_root_get_a_backup_and_another_user_cannot_join() {
        let folder = SharedFolder::new("users");
        let first = ready(start(&folder, OWNER, "lead", &[]));
        let statuses = [OWNER, ROOT, STRANGER].map(|user| backup_status(&first, user));
        assert_eq!(statuses, [200, 200, 403]);

        let stranger = start(&folder, STRANGER, &join(&first), &[]);
        let code = stranger.wait_for_exit().unwrap().code();
        let log = stranger.log();
        assert_eq!(code, Some(2), "{log}");
        assert!(
            log.contains(&format!("user {STRANGER}: run all nodes as one user")),
            "{log}"
        );

        let second = ready(start(&folder, OWNER, &join(&first), &[]));
        assert_eq!(backup_status(&second, STRANGER), 403);
    }

    #[test]
    #[ignore = "needs root on Linux, to change the user"]
    fn a_node_that_waits_for_its_cluster_refuses_another_user() {
        let folder = SharedFolder::new("waiting-users");
        let waiting = start(&folder, OWNER, "join", &[]);

        let stranger = start(&folder, STRANGER, &join(&waiting), &[]);
        stranger.wait_for_exit().unwrap();
        let log = stranger.log();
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
            let first = ready(start(&folder, OWNER, "lead", &[&own]));
            ready(start(&folder, STRANGER, &join(&first), &[&other]));
        }
    }
}
