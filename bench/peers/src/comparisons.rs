//! Lists what is compared with what, and the ratios that raft-actor aims for.

use std::fmt;

use bench_common::Operation;

use Group::{Balance, Execute, Log, Million, Query, Reads, Stale, Tpcb, Writes};

/// A kind of work. All systems of a group receive the same requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Group {
    /// Puts to a key-value store.
    Writes,
    /// Linearizable reads of one key each.
    Reads,
    /// Puts to a key-value store with `--large-keys` keys.
    Million,
    /// A log without a state machine.
    Log,
    /// Plain SQL from inside a node's process: writes.
    Execute,
    /// The same with linearizable point reads.
    Query,
    /// The same with point reads that need no other node.
    Stale,
    /// The transaction of TPC-B.
    Tpcb,
    /// Reads of one balance of TPC-B.
    Balance,
}

impl Group {
    pub(crate) fn operation(self) -> Operation {
        match self {
            Reads | Query | Balance => Operation::Read,
            Stale => Operation::StaleRead,
            _ => Operation::Propose,
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// One system with one kind of work. It starts with empty data in each round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    pub(crate) group: Group,
    pub(crate) system: &'static str,
}

impl Subject {
    /// Returns the name in tables and metrics, such as `writes.etcd`.
    pub(crate) fn name(self) -> String {
        format!("{}.{}", self.group, self.system)
    }
}

/// Two systems whose results are divided by each other.
pub(crate) struct Comparison {
    pub(crate) ours: Subject,
    pub(crate) peer: Subject,
    /// The targets for the ratio of the rates, by number of clients. A missed target does not fail the run.
    pub(crate) targets: &'static [(usize, f64)],
}

/// Systems run in the order of their first appearance here, so that compared measurements are close in time.
#[rustfmt::skip]
pub(crate) const COMPARISONS: &[Comparison] = &[
    compare(Writes, "ours_rocksdb", "etcd_transactions", &[(64, 1.5), (1_024, 1.2)]),
    compare(Writes, "ours_rocksdb_transactions", "etcd_transactions", &[(1_024, 1.8)]),
    compare(Writes, "ours_rocksdb", "etcd", &[(1, 1.2), (64, 2.5), (1_024, 5.0)]),
    compare(Writes, "ours_rocksdb_unmerged", "etcd", &[(1, 1.2), (64, 1.2), (1_024, 1.0)]),
    compare(Writes, "ours_sqlite", "etcd", &[(1, 1.0), (64, 1.5), (1_024, 2.0)]),
    compare(Writes, "ours_sqlite", "etcd_transactions", &[(1_024, 1.0)]),
    compare(Writes, "ours_sqlite", "hiqlite", &[(1, 1.0), (64, 1.0), (1_024, 1.0)]),
    compare(Writes, "ours_rocksdb", "nats_key_value", &[]),
    compare(Reads, "ours_rocksdb", "etcd", &[]),
    compare(Reads, "ours_sqlite", "etcd", &[]),
    compare(Reads, "ours_rocksdb_single", "etcd", &[(64, 1.4), (1_024, 0.7)]),
    compare(Reads, "ours_sqlite_single", "etcd", &[]),
    compare(Million, "ours_rocksdb", "bare_rocksdb", &[(1_024, 0.7)]),
    compare(Million, "ours_rocksdb", "etcd", &[]),
    compare(Million, "ours_sqlite", "etcd", &[(1_024, 1.0)]),
    compare(Million, "ours_sqlite", "bare_sqlite", &[(1_024, 0.7)]),
    compare(Execute, "ours_db", "hiqlite_embedded", &[(64, 1.0)]),
    compare(Execute, "ours_db", "plain_sqlite", &[]),
    compare(Query, "ours_db", "hiqlite_embedded", &[(64, 3.0)]),
    compare(Stale, "ours_db", "hiqlite_embedded", &[(64, 1.0)]),
    compare(Stale, "ours_db", "plain_sqlite", &[]),
    compare(Log, "ours_log", "etcd", &[]),
    compare(Log, "ours_log", "nats_stream", &[]),
    compare(Log, "ours_http_client", "nats_stream", &[(1_024, 3.0)]),
    compare(Tpcb, "ours_bank_embedded", "postgres", &[(1, 1.2), (64, 2.5)]),
    compare(Tpcb, "ours_bank_http", "postgres", &[(64, 2.0)]),
    compare(Balance, "ours_bank_embedded", "postgres", &[(1, 0.6)]),
    compare(Balance, "ours_bank_http", "postgres", &[(64, 1.2)]),
    compare(Balance, "ours_bank_single", "postgres", &[]),
];

const fn compare(
    group: Group,
    ours: &'static str,
    peer: &'static str,
    targets: &'static [(usize, f64)],
) -> Comparison {
    Comparison {
        ours: Subject {
            group,
            system: ours,
        },
        peer: Subject {
            group,
            system: peer,
        },
        targets,
    }
}
