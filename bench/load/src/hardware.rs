//! Measures the lowest proposal latency that the hardware allows: concurrent syncs of three logs plus a network round
//! trip. Also measures a minimal leader and two followers that only write and acknowledge messages.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use bench_common::median;
use rustix::event::{PollFd, PollFlags, poll};

/// The number of logs that are written concurrently, one per node.
const WRITER_COUNT: usize = 3;
/// The size of a log record and of a network message.
const MESSAGE_BYTES: usize = 256;
/// The measurement fails if a response takes longer than this.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Median latencies of the disk and the network, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HardwareLatency {
    /// The time to `fdatasync` one message in a zero-filled file, with three concurrent writers.
    pub(crate) fdatasync_us: f64,
    /// The round-trip time of a message to another thread over loopback TCP.
    pub(crate) round_trip_us: f64,
    /// The time from sending a message to two followers until the leader and one follower have synced it.
    pub(crate) quorum_write_us: f64,
}

impl HardwareLatency {
    /// Measures each of the three latencies for `time`, with files in a temporary folder below `data`.
    pub(crate) fn measure(data: &Path, time: Duration) -> Result<Self> {
        let folder = tempfile::TempDir::with_prefix_in("bench-hardware-", data)?;
        Ok(Self {
            fdatasync_us: measure_fdatasync_us(folder.path(), time)
                .context("cannot measure fdatasync")?,
            round_trip_us: measure_round_trip_us(time).context("cannot measure a round trip")?,
            quorum_write_us: measure_quorum_write_us(folder.path(), time)
                .context("cannot measure a quorum")?,
        })
    }

    /// Returns the lowest possible latency of a proposal, which must wait for one disk sync and one network round trip.
    pub(crate) fn min_latency_us(&self) -> f64 {
        self.fdatasync_us + self.round_trip_us
    }
}

/// The fastest possible durable log. It overwrites a zero-filled file, so a sync need not update the file's metadata.
struct PreallocatedLog {
    file: File,
    position: u64,
}

impl PreallocatedLog {
    const FILE_BYTES: u64 = 2 << 20;

    fn create(path: &Path) -> Result<Self> {
        let mut file = File::create(path)?;
        // Write page by page. After larger writes, the kernel caches the file in larger units, which sync more slowly.
        for _ in 0..Self::FILE_BYTES / 4096 {
            file.write_all(&[0; 4096])?;
        }
        file.sync_all()?;
        Ok(Self { file, position: 0 })
    }

    fn append(&mut self, message: &[u8; MESSAGE_BYTES]) -> std::io::Result<()> {
        self.file.write_all_at(message, self.position)?;
        self.position = (self.position + MESSAGE_BYTES as u64) % Self::FILE_BYTES;
        self.file.sync_data()
    }
}

fn measure_fdatasync_us(folder: &Path, time: Duration) -> Result<f64> {
    let logs =
        (0..WRITER_COUNT).map(|number| PreallocatedLog::create(&folder.join(number.to_string())));
    let logs = logs.collect::<Result<Vec<_>>>()?;
    let end = Instant::now() + time;
    let writers: Vec<_> = logs
        .into_iter()
        .map(|mut log| {
            thread::spawn(move || -> Result<Vec<u64>> {
                let mut times = Vec::new();
                while Instant::now() < end {
                    let before = Instant::now();
                    log.append(&[0x5a; MESSAGE_BYTES])?;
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

/// Returns both ends of a new loopback connection.
fn connected_pair() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    }
    Ok((near, far))
}

fn measure_round_trip_us(time: Duration) -> Result<f64> {
    let (mut near, mut far) = connected_pair()?;
    let echo = thread::spawn(move || -> std::io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        // The loop ends when the other end of the connection is dropped.
        while far.read_exact(&mut message).is_ok() {
            far.write_all(&message)?;
        }
        Ok(())
    });
    let end = Instant::now() + time;
    let (mut message, mut times) = ([0x5a; MESSAGE_BYTES], Vec::new());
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

/// Measures how long a minimal leader takes to replicate a message to a majority of three nodes. As in a real cluster,
/// the leader does not wait for the slower follower.
fn measure_quorum_write_us(folder: &Path, time: Duration) -> Result<f64> {
    let mut own = PreallocatedLog::create(&folder.join("leader"))?;
    let (mut followers, mut ends) = (Vec::new(), Vec::new());
    for number in 1..WRITER_COUNT {
        let (near, mut far) = connected_pair()?;
        let mut log = PreallocatedLog::create(&folder.join(format!("follower-{number}")))?;
        followers.push((near, 0));
        ends.push(thread::spawn(move || -> std::io::Result<()> {
            let mut message = [0; MESSAGE_BYTES];
            // The loop ends when the other end of the connection is dropped.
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
    let (message, mut times) = ([0x5a; MESSAGE_BYTES], Vec::new());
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
            receive_acks(&mut followers)?;
        }
        times.push(before.elapsed().as_nanos() as u64);
    }
    drop(followers);
    for end in ends {
        end.join().map_err(|_| anyhow!("a follower panicked"))??;
    }
    Ok(median_us(times))
}

/// Waits until at least one follower has responded, and updates each follower's count of acknowledgements.
fn receive_acks(followers: &mut [(TcpStream, usize)]) -> Result<()> {
    let ready: Vec<_> = {
        let watched = followers
            .iter()
            .map(|(follower, _)| PollFd::new(follower, PollFlags::IN));
        let mut watched: Vec<_> = watched.collect();
        let timeout = RESPONSE_TIMEOUT.try_into()?;
        if poll(&mut watched, Some(&timeout))? == 0 {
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

fn median_us(nanos: Vec<u64>) -> f64 {
    median(nanos.into_iter().map(|nanos| nanos as f64 / 1_000.0)).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_latencies_are_measured_and_no_files_remain() {
        let folder = tempfile::tempdir().unwrap();
        let latency = HardwareLatency::measure(folder.path(), Duration::from_millis(50)).unwrap();
        assert!(
            latency.fdatasync_us > 0.0 && latency.round_trip_us > 0.0,
            "{latency:?}"
        );
        assert!(latency.quorum_write_us > 0.0, "{latency:?}");
        assert!(latency.min_latency_us() > latency.round_trip_us);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
