//! Asks Linux for the owner of a TCP socket. The manual page sock_diag(7) describes the messages.
//!
//! Invariant: no call waits, because the kernel queues its answer before `send` returns.

use std::net::{self, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::{fs, io};

use bytes::{Buf as _, BufMut as _};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use rustix::process::geteuid;
use tokio::net::TcpStream;

use super::Untrusted;
use crate::util::lock;

const ROOT: u32 = 0;
const DEFAULT_OVERFLOW_USER: u32 = 65534;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
/// The index of the loopback interface in every network namespace. With it, the kernel also finds the sockets that are
/// bound to that interface.
const LOOPBACK_INDEX: u32 = 1;

/// The sizes of `struct nlmsghdr`, and of that header with `inet_diag_req_v2` and with `inet_diag_msg`.
const HEADER_LEN: usize = 16;
const REQUEST_LEN: usize = HEADER_LEN + 56;
const ANSWER_LEN: usize = HEADER_LEN + 72;

/// The kernel's table of sockets.
#[derive(Debug)]
pub(super) struct SocketTable(Mutex<Channel>);

/// A netlink socket. It stays open, because opening one costs several times as much as a request.
#[derive(Debug)]
struct Channel {
    socket: OwnedFd,
    sequence: u32,
}

/// What the kernel knows about a socket.
struct Socket {
    is_listener: bool,
    /// The id of the user, or `None` if the socket is closed.
    owner: Option<u32>,
}

impl SocketTable {
    /// Opens the table, and tests it with a socket of this process. A listener needs no packet, which a firewall could
    /// drop.
    pub(super) fn open() -> io::Result<Self> {
        if looks_like_unmapped_users() {
            return Err(io::Error::other(
                "all users outside of this process's user namespace have the same id as this process",
            ));
        }

        let socket = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            Some(netlink::SOCK_DIAG),
        )?;
        let mut channel = Channel {
            socket,
            sequence: 0,
        };

        let listener = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .or_else(|_| net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;

        let found = channel.find(address, address)?;
        if !found.is_listener || found.owner != Some(geteuid().as_raw()) {
            return Err(io::Error::other("it gives a wrong answer in a test"));
        }
        Ok(Self(Mutex::new(channel)))
    }

    pub(super) fn check(&self, stream: &TcpStream, remote: SocketAddr) -> Result<(), Untrusted> {
        let owner = stream
            .local_addr()
            .and_then(|local| lock(&self.0).owner(remote, local));

        match owner {
            Ok(Some(user)) if user == ROOT || user == geteuid().as_raw() => Ok(()),
            Ok(Some(user)) => Err(Untrusted::OtherUser(user)),
            Ok(None) => Err(Untrusted::Closed),
            // A reset removes the socket from the table.
            Err(_) if stream.peer_addr().is_err() => Err(Untrusted::Closed),
            Err(_) => Err(Untrusted::Unknown),
        }
    }
}

/// Whether this process has the *overflow id*, and its user namespace does not map all users. Linux shows the others with that id.
fn looks_like_unmapped_users() -> bool {
    let overflow_user = fs::read_to_string("/proc/sys/kernel/overflowuid")
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(DEFAULT_OVERFLOW_USER);
    if geteuid().as_raw() != overflow_user {
        return false;
    }

    // Each line of the map ends with the length of a range of ids.
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| {
        let lengths = map
            .lines()
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        lengths.sum::<u64>() < u64::from(u32::MAX)
    })
}

impl Channel {
    /// Returns the id of the user whose socket connects `source` to `destination`, or `None` if that socket is closed.
    fn owner(&mut self, source: SocketAddr, destination: SocketAddr) -> io::Result<Option<u32>> {
        let found = self.find(source, destination)?;
        if found.is_listener {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(found.owner)
    }

    /// Returns the socket that connects `source` to `destination`, or else the one that listens at `source`.
    fn find(&mut self, source: SocketAddr, destination: SocketAddr) -> io::Result<Socket> {
        self.sequence = self.sequence.wrapping_add(1);
        let request = encode_request(self.sequence, source, destination);
        rustix::net::send(&self.socket, &request, SendFlags::empty())?;

        // The answer to an earlier request is still queued if receiving it has failed. The attributes after the first
        // bytes of an answer are cut off.
        loop {
            let mut answer = [0; ANSWER_LEN];
            rustix::net::recv(&self.socket, &mut answer, RecvFlags::empty())?;

            if (&answer[8..]).get_u32_ne() == self.sequence {
                return decode_answer(&answer);
            }
        }
    }
}

fn encode_request(sequence: u32, source: SocketAddr, destination: SocketAddr) -> [u8; REQUEST_LEN] {
    let family = match source.ip().to_canonical() {
        IpAddr::V4(_) => AddressFamily::INET,
        IpAddr::V6(_) => AddressFamily::INET6,
    };

    let mut request = [0; REQUEST_LEN];
    let mut rest = &mut request[..];

    // `struct nlmsghdr`. The kernel fills in the sender.
    rest.put_u32_ne(REQUEST_LEN as u32);
    rest.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    rest.put_u16_ne(NLM_F_REQUEST);
    rest.put_u32_ne(sequence);
    rest.put_u32_ne(0);

    // `struct inet_diag_req_v2`, without extensions, and for all states.
    rest.put_slice(&[family.as_raw() as u8, IPPROTO_TCP, 0, 0]);
    rest.put_u32_ne(u32::MAX);

    // `struct inet_diag_sockid`, without a cookie.
    rest.put_u16(source.port());
    rest.put_u16(destination.port());
    rest.put_slice(&encode_ip(source.ip()));
    rest.put_slice(&encode_ip(destination.ip()));
    rest.put_u32_ne(LOOPBACK_INDEX);
    rest.put_u64_ne(u64::MAX);
    request
}

fn encode_ip(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

fn decode_answer(answer: &[u8; ANSWER_LEN]) -> io::Result<Socket> {
    let kind = (&answer[4..]).get_u16_ne();
    let mut body = &answer[HEADER_LEN..];
    if kind != SOCK_DIAG_BY_FAMILY {
        let error = io::Error::from_raw_os_error(body.get_i32_ne().wrapping_neg());
        return Err(error);
    }

    // `struct inet_diag_msg` ends with the user and the inode.
    let state = body[1];
    body.advance(64);
    let user = body.get_u32_ne();
    let inode = body.get_u32_ne();

    Ok(Socket {
        is_listener: state == TCP_LISTEN,
        // A closed socket has no inode, and can show root as its user.
        owner: (inode != 0).then_some(user),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_does_not_count_as_the_other_end_of_a_connection() {
        let table = SocketTable::open().unwrap();
        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let unrelated = "127.0.0.1:1".parse().unwrap();

        let owner = lock(&table.0).owner(listener.local_addr().unwrap(), unrelated);
        assert_eq!(owner.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn an_unread_answer_does_not_count_for_the_next_request() {
        let table = SocketTable::open().unwrap();
        let mut channel = lock(&table.0);
        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = net::TcpStream::connect(server).unwrap();

        let earlier = encode_request(channel.sequence, client.local_addr().unwrap(), server);
        rustix::net::send(&channel.socket, &earlier, SendFlags::empty()).unwrap();

        let owner = channel.owner("127.0.0.1:1".parse().unwrap(), server);
        assert_eq!(owner.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
