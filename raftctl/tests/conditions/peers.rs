//! The conditions of a member that runs, but cannot be connected to because of its release or its user.

use std::io;

use test_support::TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::cluster::Scenario;

/// Far more connections than two nodes open during a test.
const MAX_CONNECTIONS: usize = 10_000;

/// The `Refuse` frame of a node that supports the protocol versions 2 to 3, for a node that supports only version 1.
/// Its layout is the same in every release; see raft-net's `WIRE.md`.
const VERSION_REFUSAL: &str =
    "724146740003000000000000000000000000000d1267a4a69301a3776879c4059402030101";

/// Listens at the address of node 3, and calls `serve` for each connection until the cluster is dropped.
fn listen_as_node_3<F>(cluster: &Scenario, serve: impl Fn(TcpStream) -> F + Send + 'static)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let bind = TcpListener::bind(cluster.address(3));
    let listener = cluster.runtime.block_on(bind).unwrap();

    cluster.runtime.spawn(async move {
        for _ in 0..MAX_CONNECTIONS {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(timeout(TIMEOUT, serve(stream)));
        }
    });
}

/// Answers a hello as a release does that has no protocol version in common with this one.
async fn refuse_version(mut stream: TcpStream) -> io::Result<()> {
    stream.read_u8().await?;
    let refusal = hex::decode(VERSION_REFUSAL).unwrap();
    stream.write_all(&refusal).await?;

    // Closing a socket with unread bytes resets the connection, which can discard the refusal.
    stream.read_to_end(&mut Vec::new()).await?;
    Ok(())
}

#[test]
fn an_incompatible_release_is_named_with_its_protocol_versions() {
    let mut cluster = Scenario::start();
    cluster.stop(3);
    listen_as_node_3(&cluster, refuse_version);

    let (code, status) = cluster.expect("incompatible_release", "incompatible release");
    assert!(code >= 3, "{status}");
    for words in [
        "Node 3 is running, but node 2 cannot connect to it",
        "supports protocol versions 2 to 3, and this one 1 to 1",
        "upgrade the node with the older program",
    ] {
        assert!(status.contains(words), "{status}");
    }
}

#[cfg(target_os = "linux")]
mod needs_setuid {
    use std::os::unix::fs::fchown;

    use super::*;

    const OTHER_USER: u32 = 54321;

    /// Forwards a connection to `address`, through a socket that belongs to another user.
    async fn relay_as_another_user(mut near: TcpStream, address: String) -> io::Result<()> {
        fchown(&near, Some(OTHER_USER), None).unwrap();
        let mut far = TcpStream::connect(address).await?;
        tokio::io::copy_bidirectional(&mut near, &mut far).await?;
        Ok(())
    }

    #[test]
    #[ignore = "needs root, to give a socket to another user"]
    fn another_user_is_named_with_its_id() {
        let mut cluster = Scenario::start();
        let hidden = test_support::free_address();
        cluster.restart(3, |config| config.listen(&hidden));
        listen_as_node_3(&cluster, move |stream| {
            relay_as_another_user(stream, hidden.clone())
        });

        let (code, status) = cluster.expect("other_user", "another user");
        assert!(code >= 3, "{status}");
        let advice = format!("runs as the user {OTHER_USER}: run all nodes as one user");
        assert!(status.contains(&advice), "{status}");
    }
}
