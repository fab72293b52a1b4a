//! Which user is at the other end of a connection.

use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use test_support::asynchronous::wait_until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::{OwnerCheck, Untrusted};

fn owner_check() -> OwnerCheck {
    OwnerCheck::if_supported().expect("Linux names the owners of sockets")
}

fn check(stream: &TcpStream) -> Result<(), Untrusted> {
    owner_check().check(stream, stream.peer_addr().unwrap())
}

/// Returns the client's and the server's end of a connection for each combination of IPv4 and IPv6 that this machine has.
async fn connections() -> Vec<(TcpStream, TcpStream)> {
    let mut ends = vec![("127.0.0.1:0", "127.0.0.1"), ("127.0.0.2:0", "127.0.0.2")];
    if TcpListener::bind("[::1]:0").await.is_ok() {
        ends.push(("[::1]:0", "::1"));
        ends.push(("127.0.0.1:0", "::ffff:127.0.0.1"));
        ends.push(("[::ffff:127.0.0.1]:0", "127.0.0.1"));
    }

    let mut connections = Vec::new();
    for (listen, connect) in ends {
        let listener = TcpListener::bind(listen).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((connect, port)).await.unwrap();
        connections.push((client, listener.accept().await.unwrap().0));
    }
    connections
}

#[tokio::test]
async fn the_own_user_is_trusted_at_both_ends_also_after_a_half_close() {
    for (mut client, mut server) in connections().await {
        assert_eq!(check(&server), Ok(()), "{server:?}");
        assert_eq!(check(&client), Ok(()), "{client:?}");

        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(check(&server), Ok(()), "{server:?}");
    }
}

#[tokio::test]
async fn a_client_that_is_bound_to_the_loopback_interface_is_found() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind_device(Some(b"lo")).unwrap();

    let _client = socket
        .connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (server, _) = listener.accept().await.unwrap();
    assert_eq!(check(&server), Ok(()));
}

#[tokio::test]
async fn a_socket_that_is_closed_or_reset_has_no_owner() {
    for linger in [None, Some(Duration::ZERO)] {
        for (client, server) in connections().await {
            let remote = server.peer_addr().unwrap();
            SockRef::from(&client).set_linger(linger).unwrap();
            drop(client);

            // A process that another test is starting can share the socket for a moment.
            wait_until("the socket to be closed", async || {
                owner_check().check(&server, remote) == Err(Untrusted::Closed)
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_socket_of_another_machine_is_unknown() {
    let (_client, server) = connections().await.remove(0);
    let elsewhere = "192.0.2.77:7001".parse().unwrap();
    assert_eq!(
        owner_check().check(&server, elsewhere),
        Err(Untrusted::Unknown)
    );
}

mod needs_setuid {
    use std::os::unix::fs::fchown;

    use bytes::Bytes;
    use tokio::sync::mpsc::channel;

    use super::*;
    use crate::tests::tls::{wait_for_refusal, wait_for_refused_connection};
    use crate::tests::{NODE_1, NODE_2, Node, local_node, test_limits};
    use crate::{InquiryError, Listener, Refusal, inquire};

    const OTHER_USER: u32 = 54321;

    fn other_user() -> Refusal {
        Refusal::OtherUser {
            what: format!("runs as the user {OTHER_USER}"),
        }
    }

    fn checking_node(id: raft_core::NodeId) -> Node {
        Node::new(local_node(id).with_owner_check(Some(owner_check())))
    }

    /// Forwards connections to `to`, through sockets that belong to another user.
    async fn relay_of_another_user(to: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        actix_rt::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut far = TcpStream::connect(to).await.unwrap();
                for socket in [&near, &far] {
                    fchown(socket, Some(OTHER_USER), None).unwrap();
                }
                actix_rt::spawn(
                    async move { tokio::io::copy_bidirectional(&mut near, &mut far).await },
                );
            }
        });
        address
    }

    async fn assert_inquiry_is_refused(address: SocketAddr) {
        match inquire(&address.to_string(), Bytes::new(), None, &test_limits()).await {
            Err(InquiryError::Refused { refusal, .. }) => assert_eq!(refusal, other_user()),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn another_user_is_recognised_with_ipv4_and_ipv6() {
        for (client, server) in connections().await {
            fchown(&client, Some(OTHER_USER), None).unwrap();
            let checked = check(&server);
            assert_eq!(checked, Err(Untrusted::OtherUser(OTHER_USER)), "{server:?}");
        }
    }

    #[actix_rt::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn another_user_can_send_no_frame_no_snapshot_and_no_inquiry() {
        let mut one = Node::new(local_node(NODE_1));
        let mut two = checking_node(NODE_2);
        let relay = relay_of_another_user(two.address).await;

        let _sender = one.dial(NODE_2, relay);
        assert_eq!(wait_for_refusal(&mut one).await, other_user());
        assert_eq!(wait_for_refused_connection(&mut two).await.1, other_user());
        assert_inquiry_is_refused(relay).await;

        let sender = one.snapshot_sender();
        one.offer_snapshot(&sender, NODE_2, relay, 100);
        one.next_transfer_result().await.unwrap_err();

        assert!(two.inquiries.is_empty());
        assert!(two.arrived_snapshots.is_empty());
    }

    #[actix_rt::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn another_user_who_listens_at_the_port_of_a_peer_receives_nothing() {
        let mut one = checking_node(NODE_1);
        let two = Node::new(local_node(NODE_2));
        let relay = relay_of_another_user(two.address).await;

        let sender = one.snapshot_sender();
        one.offer_snapshot(&sender, NODE_2, relay, 100);
        one.next_transfer_result().await.unwrap_err();

        let _sender = one.dial(NODE_2, relay);
        assert_eq!(wait_for_refusal(&mut one).await, other_user());
    }

    /// The other user may be a member of a cluster that expects this node, which then must not create a second one.
    #[actix_rt::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn a_node_without_an_id_refuses_another_user_and_reports_that() {
        let bound = Listener::bind("127.0.0.1:0").unwrap();
        let relay = relay_of_another_user(bound.local_addr()).await;
        let (inquiries, received) = channel(1);
        let (attempts, _attempts) = channel(1);
        let listener = bound
            .start_joining(
                None,
                Some(owner_check()),
                test_limits(),
                inquiries,
                attempts,
            )
            .unwrap();

        assert_inquiry_is_refused(relay).await;
        assert!(received.is_empty());
        let reported = listener.access_mismatches().borrow().clone();
        assert_eq!(reported.unwrap().1, other_user());
    }
}

mod needs_mount {
    use test_support::process::{assert_passes, child_command_in, is_child};

    use super::*;

    #[test]
    #[ignore = "needs root on Linux, for a user namespace"]
    fn a_process_with_the_id_of_unmapped_users_has_no_check() {
        if is_child() {
            let is_overflow_user = rustix::process::geteuid().as_raw() == 65534;
            assert_eq!(OwnerCheck::if_supported().is_none(), is_overflow_user);
            return;
        }

        for user in ["--map-user=65534", "--map-user=1000"] {
            assert_passes(&mut child_command_in(&["unshare", user]));
        }
    }
}
