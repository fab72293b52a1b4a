//! Tests for finding the addresses of peers, and for socket options.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use test_support::asynchronous::wait_until;
use tokio_util::sync::CancellationToken;

use super::{
    CLUSTER, CONFIGURED, NODE_1, NODE_2, NODE_3, Node, encode, folder_id, local_node, long_frame,
    members_with_folders, set_address_of, test_limits, with_folders,
};
use crate::dial::dial;
use crate::dial::names::set_resolver;
use crate::local::{Purpose, Side};
use crate::transport::close::CloseHandle;
use crate::transport::stream::Stream;
use crate::{
    ADDRESS_LEN_MAX, DialError, DiskState, EncodeError, FrameKind, Limits, LocalNode, PeerEvent,
    StopListener, is_address,
};

#[actix_rt::test]
async fn a_peer_is_found_after_it_has_changed_its_port() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    two.listener.send(StopListener).await.unwrap();

    // The peer restarts at another address, and advertises that address in its hello.
    let again = LocalNode::new(
        NODE_2,
        folder_id(NODE_2),
        2,
        Some(CLUSTER),
        members_with_folders(),
        DiskState::default(),
    );
    let mut moved = Node::new(again);
    assert_ne!(moved.address, two.address);
    moved.local.advertise(moved.address.to_string());

    let to_one = moved.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), moved.address.to_string());
    to_two.try_send(encode(&long_frame(7))).unwrap();
    assert_eq!(moved.next_batch().await.frames, [long_frame(7)]);

    // Then the peer moves back to the listed address, but does not connect to this node.
    to_one.stop();
    moved.listener.send(StopListener).await.unwrap();
    two.local = LocalNode::new(
        NODE_2,
        folder_id(NODE_2),
        3,
        Some(CLUSTER),
        members_with_folders(),
        DiskState::default(),
    );
    two.reopen_listener();
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), two.address.to_string());
}

/// A network failure resets the connection. A refusal at another address does not prove that the process has exited.
#[actix_rt::test]
async fn only_a_refusal_at_the_last_address_indicates_a_dead_process() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let nobodys = "127.0.0.1:1";
    two.local.advertise(nobodys);

    let _to_two = one.dial(NODE_2, two.address);
    let _to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    wait_until("both addresses", async || {
        one.local.addresses(NODE_2).len() >= 2
    })
    .await;

    two.listener.send(StopListener).await.unwrap();
    let mut seen = [false; 2];
    while seen != [true; 2] {
        let (there, refused) = one
            .wait_for_event(|event| match event {
                PeerEvent::Unreachable {
                    refused, reason, ..
                } => Some((reason.to_string().contains(nobodys), *refused)),
                _ => None,
            })
            .await;
        assert_eq!(refused, !there);
        seen[usize::from(there)] = true;
    }
}

#[actix_rt::test]
async fn names_are_looked_up_for_each_connection() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    set_address_of("two.example:7002", two.address);
    one.local.list(NODE_2, "two.example:7002");
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    let again = LocalNode::new(
        NODE_2,
        folder_id(NODE_2),
        2,
        Some(CLUSTER),
        members_with_folders(),
        DiskState::default(),
    );
    let moved = Node::new(again);
    set_address_of("two.example:7002", moved.address);
    two.listener.send(StopListener).await.unwrap();
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), "two.example:7002");
}

/// A node that knows the address of node 2 from the configuration.
fn node_with_peer_address(address: &str) -> LocalNode {
    let mut members = members_with_folders();
    members.get_mut(&NODE_2).unwrap().address = address.into();
    LocalNode::new(
        NODE_1,
        folder_id(NODE_1),
        1,
        Some(CLUSTER),
        members,
        DiskState::default(),
    )
}

#[test]
fn addresses_are_tried_in_the_documented_order() {
    let one = node_with_peer_address("known:1");
    assert_eq!(one.addresses(NODE_2), ["known:1"]);
    let two = local_node(NODE_2);
    let says = |address: &str| {
        two.advertise(address);
        let closer = CloseHandle::child_of(&CancellationToken::new());
        let theirs = two.handshake_info(NODE_1);
        drop(one.register(Side::Accepted, Purpose::Main, &theirs, None, &closer));
    };
    says("said:1");
    assert_eq!(one.addresses(NODE_2), ["said:1", "known:1"]);
    one.list(NODE_2, "listed:1");
    assert_eq!(one.addresses(NODE_2), ["listed:1", "said:1", "known:1"]);
    // The list of addresses contains no duplicates and no empty addresses.
    says("known:1");
    assert_eq!(one.addresses(NODE_2), ["listed:1", "known:1"]);
    one.list(NODE_2, "");
    assert_eq!(one.addresses(NODE_2), ["known:1"]);
    assert!(one.addresses(NODE_3).is_empty());
    // The advertised address is forgotten when the node is removed from the members.
    one.set_members(with_folders([NODE_1]), NODE_3);
    assert!(one.addresses(NODE_2).is_empty());
}

#[actix_rt::test]
async fn the_address_from_the_configuration_is_used() {
    let mut two = Node::new(local_node(NODE_2));
    let mut one = Node::new(node_with_peer_address(&two.address.to_string()));
    one.local.list(NODE_2, "127.0.0.1:1");
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), two.address.to_string());
    two.restart_listener().await;
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.stats().connects, 2);
}

#[actix_rt::test]
async fn a_peer_without_a_known_address_is_found_when_it_connects() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let to_two = one.connect(NODE_2);
    let nowhere = one.wait_for_event(|event| match event {
        PeerEvent::Unreachable {
            refused, reason, ..
        } => Some((matches!(reason, DialError::NoAddress), *refused)),
        _ => None,
    });
    assert_eq!(nowhere.await, (true, false));
    assert_eq!((to_two.address(), to_two.stats().dials), (String::new(), 0));
    two.local.advertise(two.address.to_string());
    let _to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), two.address.to_string());
}

#[test]
fn only_valid_addresses_are_sent_and_accepted() {
    let longest = format!("{}:65535", "x".repeat(ADDRESS_LEN_MAX - 6));
    for good in ["", "host:7001", "[::1]:7001", "10.0.0.1:1", &longest] {
        assert!(is_address(good), "{good}");
    }

    let too_long = format!("x{longest}");
    let bad = [
        "host",
        ":7001",
        "host:",
        "host:0",
        "host:65536",
        "ho st:1",
        "host:1\n",
        "h\u{f6}st:1",
        &too_long,
    ];
    for bad in bad {
        assert!(!is_address(bad), "{bad}");
        let node = local_node(NODE_1);
        node.advertise(bad);
        let hello = node
            .handshake_info(NODE_2)
            .encode(FrameKind::Hello, &test_limits());
        assert!(matches!(hello, Err(EncodeError::Address { .. })), "{bad}");
    }
}

#[actix_rt::test]
async fn every_socket_is_configured() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    wait_until("the urgent connection", async || {
        to_two.stats().urgent_connected
    })
    .await;
    to_two.try_send(encode(&long_frame(1))).unwrap();
    two.next_batch().await;

    let ends = CONFIGURED.with_borrow(Clone::clone);
    let accepted = ends.iter().filter(|(ours, _)| *ours == two.address);
    let both = accepted.filter(|(ours, theirs)| ends.contains(&(*theirs, *ours)));
    assert_eq!(both.count(), 2, "{ends:?}");

    let Stream::Plain(stream) = dial(&two.address.to_string(), &test_limits())
        .await
        .unwrap()
    else {
        panic!("a socket was dialled");
    };
    let socket = SockRef::from(&stream);
    assert!(socket.keepalive().unwrap() && stream.nodelay().unwrap());

    // Other systems lack some of these options, or cannot report them.
    #[cfg(target_os = "linux")]
    {
        let stall_timeout = test_limits().stall_timeout;
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(stall_timeout));
        let probes = socket.tcp_keepalive_retries().unwrap();
        let after = socket.tcp_keepalive_time().unwrap()
            + socket.tcp_keepalive_interval().unwrap() * probes;
        assert!(after <= stall_timeout + Duration::from_secs(1), "{after:?}");
    }
}

/// An address that does not respond, because the backlog of its socket is full.
fn unresponsive_address() -> (SocketAddr, (Socket, TcpStream)) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    socket.bind(&any.into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    let fills_it = TcpStream::connect(address).unwrap();
    (address, (socket, fills_it))
}

#[actix_rt::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a backlog of 0")]
async fn dialling_skips_an_unresponsive_address() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let (silent, _kept) = unresponsive_address();
    let addresses = [silent, two.address];
    set_resolver(move |_| Ok(addresses.to_vec()));
    one.local.list(NODE_2, "two.example:7002");
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.stats().dials, 1);
}

/// An unrelated server listens at the first address, and accepts a connection.
#[actix_rt::test]
async fn dialling_skips_an_address_with_an_unrelated_server() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [other.local_addr().unwrap(), two.address];
    std::thread::spawn(move || other.accept().map(drop));
    set_resolver(move |_| Ok(addresses.to_vec()));
    one.local.list(NODE_2, "two.example:7002");
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.stats().dials, 2);
}

/// Installs a resolver whose lookups block until the test sends their result on the returned channel.
fn install_manual_resolver() -> mpsc::Sender<SocketAddr> {
    let (answer, answers) = mpsc::channel();
    let answers = Mutex::new(answers);
    set_resolver(move |_| {
        let answer = answers.lock().unwrap().recv();
        Ok(vec![answer.map_err(io::Error::other)?])
    });
    answer
}

#[actix_rt::test]
async fn the_result_of_a_slow_lookup_is_used_by_the_next_attempt() {
    let two = Node::new(local_node(NODE_2));
    let quick = Limits {
        connect_timeout: Duration::from_millis(20),
        ..test_limits()
    };
    let mut one = Node::with_limits(local_node(NODE_1), quick);
    let answer = install_manual_resolver();
    one.local.list(NODE_2, "two.example:7002");
    let _to_two = one.connect(NODE_2);
    let slow = one.wait_for_event(|event| match event {
        PeerEvent::Unreachable { reason, .. } => Some(reason.to_string()),
        _ => None,
    });
    assert_eq!(
        slow.await,
        "cannot connect to two.example:7002: looking up the host name two.example took longer than 20ms: \
         check the name servers of this host"
    );
    answer.send(two.address).unwrap();
    one.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn known_addresses_are_used_while_name_servers_do_not_respond() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let answer = install_manual_resolver();
    one.local.list(NODE_2, "two.example:7002");
    let _to_two = one.connect(NODE_2);
    answer.send(two.address).unwrap();
    one.wait_until_connected(NODE_2).await;
    two.restart_listener().await;
    one.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn errors_name_what_is_wrong_with_an_address() {
    set_resolver(|_| Err(io::Error::other("no such name")));
    let error = async |address: &str| {
        dial(address, &test_limits())
            .await
            .err()
            .unwrap()
            .to_string()
    };
    assert_eq!(
        error("http://two.example:7002").await,
        "cannot connect to http://two.example:7002: it is a URL: write two.example:7002"
    );
    assert_eq!(
        error("two.example:7002").await,
        "cannot connect to two.example:7002: cannot look up the host name two.example: no such name"
    );
}
