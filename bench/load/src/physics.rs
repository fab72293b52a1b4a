//! The hardware's lower bound on the latency of a proposal: concurrent syncs of three logs and a round trip to a peer.
//! Also measures a minimal leader with two followers that do nothing else.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use rustix::event::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};

/// So many logs are written at once, one on each node of a cluster.
const WRITERS: usize = 3;
/// What a round trip carries.
const MESSAGE: usize = 256;
/// How long an answer is waited for before the measurement is given up.
const PATIENCE: Duration = Duration::from_secs(10);

/// Medians, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Physics {
    /// `fdatasync` of one message that overwrites zeros, with three writers at once.
    pub(crate) fdatasync_us: f64,
    /// A message to another thread over loopback TCP, and back.
    pub(crate) round_trip_us: f64,
    /// The two together: a leader sends a message to two followers, all three sync it, and one of them has answered.
    pub(crate) quorum_us: f64,
}

impl Physics {
    /// Measures all three, each for as long as `time`, the files in a folder of their own below `data`.
    pub(crate) fn measure(data: &Path, time: Duration) -> Result<Self> {
        let folder = tempfile::Builder::new()
            .prefix("bench-physics-")
            .tempdir_in(data)?;
        Ok(Self {
            fdatasync_us: fdatasync_us(folder.path(), time).context("cannot measure fdatasync")?,
            round_trip_us: round_trip_us(time).context("cannot measure a round trip")?,
            quorum_us: quorum_us(folder.path(), time).context("cannot measure a quorum")?,
        })
    }

    /// Less than both one after the other, no proposal that waits for a disk and a peer can take.
    pub(crate) fn bound_us(&self) -> f64 {
        self.fdatasync_us + self.round_trip_us
    }
}

/// The fastest durable log: it overwrites zeros, so a sync has no length and no new block to record.
struct Log {
    file: File,
    position: u64,
}

impl Log {
    const BYTES: u64 = 2 << 20;

    fn create(path: &Path) -> Result<Self> {
        let mut file = File::create(path)?;
        // Page by page: after larger writes, the kernel caches the file in larger units, which are slower to sync.
        for _ in 0..Self::BYTES / 4096 {
            file.write_all(&[0; 4096])?;
        }
        file.sync_all()?;
        Ok(Self { file, position: 0 })
    }

    fn append(&mut self, message: &[u8; MESSAGE]) -> std::io::Result<()> {
        self.file.write_all_at(message, self.position)?;
        self.position = (self.position + MESSAGE as u64) % Self::BYTES;
        self.file.sync_data()
    }
}

fn fdatasync_us(folder: &Path, time: Duration) -> Result<f64> {
    let logs = (0..WRITERS).map(|number| Log::create(&folder.join(number.to_string())));
    let logs = logs.collect::<Result<Vec<_>>>()?;
    let end = Instant::now() + time;
    let writers: Vec<_> = logs
        .into_iter()
        .map(|mut log| {
            thread::spawn(move || -> Result<Vec<u64>> {
                let mut times = Vec::new();
                while Instant::now() < end {
                    let before = Instant::now();
                    log.append(&[0x5a; MESSAGE])?;
                    times.push(before.elapsed().as_nanos() as u64);
                }
                Ok(times)
            })
        })
        .collect();
    let mut times = Vec::new();
    for writer in writers {
        times.extend(
            writer
                .join()
                .map_err(|_| anyhow!("a writer thread panicked"))??,
        );
    }
    Ok(median_us(times))
}

/// Both ends of a connection.
fn connection() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
    }
    Ok((near, far))
}

fn round_trip_us(time: Duration) -> Result<f64> {
    let (mut near, mut far) = connection()?;
    let echo = thread::spawn(move || -> std::io::Result<()> {
        let mut message = [0; MESSAGE];
        // Ends when the other side is dropped.
        while far.read_exact(&mut message).is_ok() {
            far.write_all(&message)?;
        }
        Ok(())
    });
    let end = Instant::now() + time;
    let (mut message, mut times) = ([0x5a; MESSAGE], Vec::new());
    while Instant::now() < end {
        let before = Instant::now();
        near.write_all(&message)?;
        near.read_exact(&mut message)?;
        times.push(before.elapsed().as_nanos() as u64);
    }
    drop(near);
    echo.join()
        .map_err(|_| anyhow!("the echo thread panicked"))??;
    Ok(median_us(times))
}

/// A follower that is behind answers later messages when nobody waits for them, as in a cluster.
fn quorum_us(folder: &Path, time: Duration) -> Result<f64> {
    let mut own = Log::create(&folder.join("leader"))?;
    let (mut followers, mut ends) = (Vec::new(), Vec::new());
    for number in 1..WRITERS {
        let (near, mut far) = connection()?;
        let mut log = Log::create(&folder.join(format!("follower-{number}")))?;
        followers.push((near, 0));
        ends.push(thread::spawn(move || -> std::io::Result<()> {
            let mut message = [0; MESSAGE];
            // Ends when the other side is dropped.
            while far.read_exact(&mut message).is_ok() {
                log.append(&message)?;
                if far.write_all(&[1]).is_err() {
                    break;
                }
            }
            Ok(())
        }));
    }
    let end = Instant::now() + time;
    let (message, mut times) = ([0x5a; MESSAGE], Vec::new());
    while Instant::now() < end {
        let before = Instant::now();
        for (follower, _) in &mut followers {
            follower.write_all(&message)?;
        }
        own.append(&message)?;
        while followers
            .iter()
            .all(|(_, answered)| *answered <= times.len())
        {
            answers(&mut followers)?;
        }
        times.push(before.elapsed().as_nanos() as u64);
    }
    drop(followers);
    for end in ends {
        end.join().map_err(|_| anyhow!("a follower panicked"))??;
    }
    Ok(median_us(times))
}

/// Waits until somebody has answered, and counts what each has.
fn answers(followers: &mut [(TcpStream, usize)]) -> Result<()> {
    let ready: Vec<_> = {
        let watched = followers
            .iter()
            .map(|(follower, _)| PollFd::new(follower, PollFlags::IN));
        let mut watched: Vec<_> = watched.collect();
        let patience = PATIENCE.try_into()?;
        if poll(&mut watched, Some(&patience))? == 0 {
            return Err(anyhow!("no follower answers"));
        }
        watched.iter().map(|fd| !fd.revents().is_empty()).collect()
    };
    for ((follower, answered), ready) in followers.iter_mut().zip(ready) {
        if ready {
            let read = follower.read(&mut [0; 64])?;
            anyhow::ensure!(read > 0, "a follower has stopped");
            *answered += read;
        }
    }
    Ok(())
}

fn median_us(mut nanos: Vec<u64>) -> f64 {
    nanos.sort_unstable();
    nanos.get(nanos.len() / 2).copied().unwrap_or(0) as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_are_measured_and_leave_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let physics = Physics::measure(folder.path(), Duration::from_millis(50)).unwrap();
        assert!(
            physics.fdatasync_us > 0.0 && physics.round_trip_us > 0.0,
            "{physics:?}"
        );
        assert!(physics.quorum_us > 0.0, "{physics:?}");
        assert!(physics.bound_us() > physics.round_trip_us);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_median_is_the_one_in_the_middle() {
        assert_eq!(median_us(vec![9_000, 1_000, 2_500]), 2.5);
    }
}
