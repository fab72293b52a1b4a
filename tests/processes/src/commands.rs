//! The commands that benchmarks propose.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// The command data repeats after this many bytes, which far exceeds the compression block of any measured system.
const POOL_BYTES: usize = 8 << 20;

/// A generator of equally sized commands. They are consecutive slices of one buffer, so they cost almost nothing to
/// create. Clones share their position, so that concurrent clients get different commands.
#[derive(Clone, Debug)]
pub struct CommandGenerator {
    data_pool: Bytes,
    command_bytes: usize,
    pool_offset: Arc<AtomicUsize>,
}

impl CommandGenerator {
    /// Creates a generator of commands that consist of `size` random bytes, from a fixed seed. If `compressible` is
    /// set, the commands repeat one letter instead.
    #[must_use]
    pub fn new(size: usize, compressible: bool) -> Self {
        let mut pool = vec![b'x'; POOL_BYTES + size];
        if !compressible {
            fastrand::Rng::with_seed(1).fill(&mut pool);
        }
        Self {
            data_pool: pool.into(),
            command_bytes: size,
            pool_offset: Arc::default(),
        }
    }

    /// Returns the next command.
    #[must_use]
    pub fn next(&self) -> Bytes {
        let start = self
            .pool_offset
            .fetch_add(self.command_bytes, Ordering::Relaxed)
            % POOL_BYTES;
        self.data_pool.slice(start..start + self.command_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn commands_of_two_clients_do_not_repeat() {
        for size in [16, 256, 100_000] {
            let one = CommandGenerator::new(size, false);
            let clients = [one.clone(), one];
            let commands = (0..300_000 / size).flat_map(|number| clients[number % 2].next());
            let log: Vec<u8> = commands.collect();
            let different: HashSet<_> = log.windows(8).collect();
            assert_eq!(different.len(), 300_000 / size * size - 7);
        }
        assert_eq!(CommandGenerator::new(3, true).next(), "xxx");
    }
}
