//! Named locks with leases and fencing tokens. Each process runs one node, and reads commands from its standard input.
//!
//! A lock is released when its lease ends, so a crashed holder cannot keep it for longer than that. A holder that was
//! paused may not know that it has lost the lock. So each holder receives a fencing token, which is higher than all
//! earlier ones. The resource that the lock protects must reject a lower token than the highest that it has seen.
//! Tokens contain the term, which a restore from a backup raises. So they also stay above the tokens of a lost cluster.
//!
//! Leases count in log time, which stands still while there is no leader. So a lease can end late, but never early.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use clap::Parser;
use raft_actor::comparison::Verdict;
use raft_actor::{ApplyError, ConfigArgs, EntryContext, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;

const COMMANDS: &str = "commands: acquire NAME SECONDS, renew NAME TOKEN SECONDS, release NAME TOKEN, show NAME, compare";

/// Runs one node of a lock service, and reads commands from the standard input.
#[derive(Parser)]
#[command(name = "locks", after_help = COMMANDS)]
struct Args {
    #[command(flatten)]
    node: ConfigArgs,
}

/// What to do with a lock.
#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Acquire { seconds: u32 },
    Renew { token: u64, seconds: u32 },
    Release { token: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Lease {
    token: u64,
    end_ms: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Locks {
    leases: BTreeMap<String, Lease>,
    /// The end of each lease and the name of its lock, with the earliest first.
    ends: BTreeSet<(u64, String)>,
}

fn new_token(at: EntryContext) -> u64 {
    match at.version() {
        Some(0) => at.index.0,
        _ => (at.term.0 << 32) + at.index.0,
    }
}

impl SimpleStateMachine for Locks {
    /// The name of a lock, and what to do with it.
    type Command = (String, Action);
    /// The fencing token.
    type Response = u64;

    fn check(&self, _: EntryContext, (name, action): &Self::Command) -> Result<(), ApplyError> {
        // Due timers run before a command, so this lease has not ended.
        let holder = self.leases.get(name).map(|lease| lease.token);
        match *action {
            Action::Acquire { .. } if holder.is_some() => Err(ApplyError::new("the lock is held")),
            Action::Renew { token, .. } | Action::Release { token } if holder != Some(token) => {
                Err(ApplyError::new("this token does not hold the lock"))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, at: EntryContext, (name, action): Self::Command) -> u64 {
        let (token, seconds) = match action {
            Action::Acquire { seconds } => (new_token(at), seconds),
            Action::Renew { token, seconds } => (token, seconds),
            Action::Release { token } => (token, 0),
        };

        if let Some(lease) = self.leases.remove(&name) {
            self.ends.remove(&(lease.end_ms, name.clone()));
        }
        if seconds > 0 {
            let end_ms = at.log_time_ms + u64::from(seconds) * 1000;
            self.ends.insert((end_ms, name.clone()));
            self.leases.insert(name, Lease { token, end_ms });
        }
        token
    }

    fn supported_version(&self) -> u32 {
        1
    }

    fn next_deadline(&self) -> Option<u64> {
        self.ends.first().map(|(end_ms, _)| *end_ms)
    }

    fn on_deadline(&mut self, at: EntryContext) {
        while self.next_deadline().is_some_and(|ms| ms <= at.log_time_ms)
            && let Some((_, name)) = self.ends.pop_first()
        {
            self.leases.remove(&name);
        }
    }
}

/// Carries out one line of input, and returns the answer.
async fn run(raft: &Raft, line: &str) -> Result<String> {
    let words: Vec<_> = line.split_whitespace().collect();
    let (name, action, done) = match words[..] {
        ["acquire", name, seconds] => {
            let seconds = seconds.parse()?;
            (name, Action::Acquire { seconds }, "acquired")
        }
        ["renew", name, token, seconds] => {
            let token = token.parse()?;
            let seconds = seconds.parse()?;
            (name, Action::Renew { token, seconds }, "renewed")
        }
        ["release", name, token] => {
            let token = token.parse()?;
            (name, Action::Release { token }, "released")
        }
        ["show", name] => return show(raft, name.to_owned()).await,
        ["compare"] => return compare(raft).await,
        _ => bail!(COMMANDS),
    };

    let token = raft.of::<Locks>().apply(&(name.to_owned(), action)).await?;
    Ok(format!("{done} {name} with token {token}"))
}

async fn show(raft: &Raft, name: String) -> Result<String> {
    let raft = raft.of::<Locks>();
    let read = raft.read_with_time(move |locks, now_ms| match locks.leases.get(&name) {
        Some(Lease { token, end_ms }) => {
            let left = end_ms.saturating_sub(now_ms);
            format!("{name} is held with token {token} for another {left} ms")
        }
        None => format!("{name} is free"),
    });
    Ok(read.await?.value)
}

/// Checks that all nodes have the same locks, and have given the same answers.
async fn compare(raft: &Raft) -> Result<String> {
    let found = raft.compare().await?;
    ensure!(
        found.verdict == Verdict::Equal && found.covers_state,
        "{found:?}"
    );
    Ok("the replicas are equal".to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let config = Args::parse().node.config()?;
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_max_level(LevelFilter::WARN)
        .init();

    println!("{COMMANDS}");
    let raft = Raft::start_with(config, Locks::default()).await?;

    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });

    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            ended = raft.ended() => return Ok(ended?),
        };
        let Some(line) = line else {
            return Ok(raft.shutdown().await?);
        };

        match run(&raft, &line).await {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use raft_actor::testing::{Rng, TestCluster, check};
    use raft_actor::{Config, NodeId};

    use super::*;

    /// Longer than an election, which would otherwise hide a lease that ends early.
    const LEASE_SECONDS: u32 = 6;
    const LEASE: Duration = Duration::from_secs(LEASE_SECONDS as u64);

    fn random_command(rng: &mut Rng) -> (String, Action) {
        // With a low term and index, the random token sometimes equals the holder's token.
        let token = (rng.u64(..3) << 32) + rng.u64(..10);
        let seconds = rng.u32(..10);
        let action = match rng.u8(..3) {
            0 => Action::Acquire { seconds },
            1 => Action::Renew { token, seconds },
            _ => Action::Release { token },
        };
        (rng.char('a'..='b').to_string(), action)
    }

    fn each_lease_has_one_timer(locks: &Locks) -> bool {
        let ends: BTreeSet<_> = locks
            .leases
            .iter()
            .map(|(name, lease)| (lease.end_ms, name.clone()))
            .collect();
        locks.ends == ends
    }

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        let view = |locks: &Locks| (locks.leases.clone(), locks.ends.clone());
        check(Locks::default, random_command, view)
            .invariant(each_lease_has_one_timer)
            .seeds(seeds)
            .run();
    }

    #[test]
    fn the_locks_are_replicated_correctly() {
        check_replication(20);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_locks_are_replicated_correctly() {
            super::check_replication(200);
        }
    }

    /// Starts nodes whose timeouts are long enough for a busy machine.
    async fn start_cluster(size: u64) -> Result<TestCluster> {
        let patient = |config: Config| {
            config
                .election_timeout(Duration::from_secs(3), Duration::from_secs(4))
                .propose_timeout(Duration::from_secs(60))
        };
        let cluster = TestCluster::new(size)?.configure(patient);
        Ok(cluster.start_with(Locks::default).await?)
    }

    async fn acquire(raft: &Raft, seconds: u32) -> Result<u64> {
        let command = ("door".to_owned(), Action::Acquire { seconds });
        Ok(raft.of::<Locks>().apply(&command).await?)
    }

    #[tokio::test]
    async fn a_lock_survives_a_failover() -> Result<()> {
        let mut cluster = start_cluster(3).await?;
        let leader = cluster.leader().await?;
        let token = acquire(&cluster.node(leader), 600).await?;

        cluster.kill(leader).await?;
        let raft = cluster.node(cluster.leader().await?);
        assert!(acquire(&raft, 600).await.is_err());

        run(&raft, &format!("release door {token}")).await?;
        assert!(acquire(&raft, 600).await? > token);
        Ok(())
    }

    #[test]
    fn tokens_contain_the_term_only_after_the_switch() {
        let token = |version, term, index| {
            let at = EntryContext::new(raft_actor::LogIndex(index), raft_actor::Term(term), 0);
            Locks::default().apply(
                at.with_version(version),
                ("door".into(), Action::Acquire { seconds: 1 }),
            )
        };

        assert_eq!(token(0, 3, 25), 25);
        assert_eq!(token(1, 3, 25), 12_884_901_913);
        // A restore lowers the index, and raises the term.
        assert_eq!(token(1, 1_000_002, 7), 4_294_975_885_934_599);
    }

    #[tokio::test]
    async fn only_the_holder_renews_and_releases() -> Result<()> {
        let cluster = start_cluster(1).await?;
        let raft = cluster.node(NodeId(1));
        let token = acquire(&raft, 600).await?;

        for line in [
            "renew door 0 9",
            "release door 0",
            "acquire gate -1",
            "open",
        ] {
            assert!(run(&raft, line).await.is_err(), "{line}");
        }

        run(&raft, &format!("renew door {token} 900")).await?;
        let shown = run(&raft, "show door").await?;
        let left: u64 = shown.rsplit(' ').nth(1).unwrap().parse()?;
        assert!((800_000..=900_000).contains(&left), "{shown}");
        assert_eq!(raft.read(|locks: &Locks| locks.ends.len()).await?.value, 1);
        Ok(())
    }

    /// Waits until the timer has released a lock that was acquired after `start`. The wait must take a whole lease.
    async fn expect_release(cluster: &TestCluster, start: Instant) -> Result<()> {
        let raft = cluster.node(cluster.leader().await?);
        while run(&raft, "show door").await? != "door is free" {
            assert!(start.elapsed() < 30 * LEASE, "the lease does not end");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(start.elapsed() >= LEASE, "held for {:?}", start.elapsed());
        Ok(())
    }

    #[tokio::test]
    async fn a_lease_ends_whether_the_leader_is_killed_or_not() -> Result<()> {
        let mut cluster = start_cluster(3).await?;
        for kills in [false, true] {
            let leader = cluster.leader().await?;
            let start = Instant::now();
            acquire(&cluster.node(leader), LEASE_SECONDS).await?;
            if kills {
                cluster.kill(leader).await?;
            }
            expect_release(&cluster, start).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_lease_ends_after_a_restart_of_all_nodes() -> Result<()> {
        let mut cluster = start_cluster(3).await?;
        let start = Instant::now();
        acquire(&cluster.node(NodeId(1)), LEASE_SECONDS).await?;

        for id in 1..=3 {
            cluster.kill(NodeId(id)).await?;
        }
        for id in 1..=3 {
            cluster.restart(NodeId(id)).await?;
        }

        expect_release(&cluster, start).await
    }
}
