//! Times each component of raft-actor separately: `make bench-micro`. `src/lib.rs` describes the components. Where
//! timing is too noisy, `make instructions` counts the instructions of the same code.
//!
//! Throughput is in commands (of 256 bytes) or messages. Cargo passes arguments after `--` to criterion: the name of a
//! benchmark, or `--save-baseline before` and later `--baseline before` to compare two versions of the code.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "a benchmark may panic on failure"
)]

use std::time::{Duration, Instant};

use actix::System;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use parts::codec::Codec;
use parts::mailbox::Mailbox;
use parts::node::LocalCluster;
use parts::protocol::ProtocolBench;
use parts::storage::StorageBench;
use raft_storage::StoreKind;

/// Commands per batch: 1 is the minimum, 64 fill one value in the log store, and 1024 are typical with many clients.
const BATCH_SIZES: [usize; 3] = [1, 64, 1024];

/// Times `run` on the component that `make` creates. Each sample uses a new component, because a component's state
/// grows as it runs.
fn bench_part<P>(
    criterion: &mut Criterion,
    (group, name, size): (&str, &str, usize),
    make: impl Fn() -> P,
    run: impl Fn(&mut P, usize),
) {
    let mut group = criterion.benchmark_group(group);
    group.throughput(Throughput::Elements(size as u64));
    group.bench_function(BenchmarkId::new(name, size), |bencher| {
        bencher.iter_custom(|batches| {
            let mut part = make();
            run(&mut part, 16);
            let began = Instant::now();
            run(&mut part, batches as usize);
            began.elapsed()
        });
    });
    group.finish();
}

/// Times three Raft instances, from a proposal until all three have committed it.
fn bench_protocol(criterion: &mut Criterion) {
    for size in BATCH_SIZES {
        let at = ("protocol", "commit", size);
        bench_part(criterion, at, ProtocolBench::new, |cores, n| {
            cores.commit_batches(n, size)
        });
    }
}

fn bench_codec(criterion: &mut Criterion) {
    for size in BATCH_SIZES {
        let of = |name| ("codec", name, size);
        bench_part(criterion, of("append_encode"), Codec::new, |codec, n| {
            codec.encode(n, size).unwrap();
        });
        bench_part(criterion, of("append_both_ways"), Codec::new, |codec, n| {
            codec.run_append_entries(n, size).unwrap();
        });
        bench_part(
            criterion,
            of("forward_both_ways"),
            Codec::new,
            |codec, n| {
                codec.run_forwarded_proposals(n, size).unwrap();
            },
        );
    }
}

fn bench_storage(criterion: &mut Criterion) {
    let memory = || StorageBench::in_memory().unwrap();
    // Store the data in the cargo target folder, which is on a disk, whereas /tmp may be in memory.
    let target = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"));
    let folder = tempfile::tempdir_in(target).unwrap();
    let next = std::cell::Cell::new(0);
    let on_disk = |store| {
        next.set(next.get() + 1);
        StorageBench::in_folder(&folder.path().join(next.get().to_string()), store).unwrap()
    };
    for size in BATCH_SIZES {
        let run = |store: &mut StorageBench, n| store.write_batches(n, size).unwrap();
        bench_part(criterion, ("storage", "memory", size), memory, run);
        for store in [StoreKind::RocksDb, StoreKind::Segments] {
            let name = format!("{store}_synced");
            bench_part(criterion, ("storage", &name, size), || on_disk(store), run);
        }
    }
}

fn bench_mailbox(criterion: &mut Criterion) {
    let system = System::new();
    let mut group = criterion.benchmark_group("mailbox");
    let same_thread: fn() -> Mailbox = Mailbox::on_this_thread;
    for (place, start) in [("here", same_thread), ("across", Mailbox::on_new_thread)] {
        for (name, items) in [
            ("do_send", 1),
            ("do_send_of_64", 64),
            ("send_one_by_one", 1),
            ("oneshot_64_at_once", 1),
        ] {
            let time = async |count| {
                let mailbox = start();
                let began = Instant::now();
                let result = match name {
                    "send_one_by_one" => mailbox.run_round_trips(count).await,
                    "oneshot_64_at_once" => mailbox.send_oneshot_requests(count).await,
                    _ => mailbox.do_send(count, items).await,
                };
                result.unwrap();
                began.elapsed()
            };
            group.throughput(Throughput::Elements(items as u64));
            group.bench_function(BenchmarkId::new(name, place), |bencher| {
                bencher.iter_custom(|count| system.block_on(time(count as usize)));
            });
        }
    }
    group.finish();
}

/// Times a single node, from the proposal to the responses and deliveries. The differences between the results show
/// the cost of a subscriber.
fn bench_delivery(criterion: &mut Criterion) {
    for subscribers in [0, 1, 10] {
        let name = format!("{subscribers}_subscribers");
        let nodes = || LocalCluster::start(1, subscribers).unwrap();
        bench_part(criterion, ("delivery", &name, 64), nodes, |node, n| {
            node.propose_batches(n, 64).unwrap();
        });
    }
}

criterion_group! {
    name = parts;
    config = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_millis(600));
    targets = bench_protocol, bench_codec, bench_storage, bench_mailbox, bench_delivery
}
criterion_main!(parts);
