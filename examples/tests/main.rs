//! The tests of the examples. They form one program, so that they are linked only once.

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod bank;
mod board;
mod documents;
mod external_state;
mod full_disk;
mod kv;
mod orders;
mod settings;
mod small;

// The tests inside the examples' own files.
#[allow(dead_code)]
#[path = "../src/bin/actor_state.rs"]
mod actor_state_source;
#[allow(dead_code)]
#[path = "../src/bin/bank.rs"]
mod bank_source;
#[allow(dead_code)]
#[path = "../src/bin/board.rs"]
mod board_source;
#[allow(dead_code)]
#[path = "../src/bin/counter.rs"]
mod counter_source;
#[allow(dead_code)]
#[path = "../src/bin/dinner.rs"]
mod dinner_source;
#[cfg(feature = "rocksdb")]
#[allow(dead_code)]
#[path = "../src/bin/documents.rs"]
mod documents_source;
#[allow(dead_code)]
#[path = "../src/bin/kv.rs"]
mod kv_source;
#[allow(dead_code)]
#[path = "../src/bin/locks.rs"]
mod locks_source;
#[allow(dead_code)]
#[path = "../src/bin/shared_state.rs"]
mod shared_state_source;
#[allow(dead_code)]
#[path = "../src/bin/store.rs"]
mod store_source;
