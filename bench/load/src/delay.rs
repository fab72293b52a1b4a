//! A TCP proxy that imitates the latency of a network. It delays all data equally, and does not delay new connections.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 64 << 10;
const MAX_DELAYED_CHUNKS: usize = 1_024;

/// Forwards the connections of `listener` to `target` until the process exits. Each direction adds half of `round_trip`.
pub(crate) fn start_proxy(listener: TcpListener, target: SocketAddr, round_trip: Duration) {
    let connect = move |client: TcpStream| {
        let server = TcpStream::connect(target)?;
        forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
        forward(server, client, round_trip / 2)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // After an error the connection is closed, and the other node connects again.
            let _ = connect(client);
        }
    });
}

/// Forwards data after `delay`. This uses threads, because the timers of the runtime are too coarse.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel(MAX_DELAYED_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if sender
                .send((Instant::now() + delay, buffer[..count].to_vec()))
                .is_err()
            {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
