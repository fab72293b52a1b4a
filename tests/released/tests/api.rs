//! Checks at compile time that every public item of the released commits can still be used.
//!
//! The files in `api` have one line per item. A function is called from a wrapper with the released signature. A struct
//! is destructured and rebuilt from its public fields. An enum is matched by its variants, without `_` if it was
//! exhaustive.

#![allow(
    clippy::all,
    clippy::pedantic,
    dead_code,
    unused_variables,
    reason = "it is compiled, and never runs"
)]

/// Asserts at compile time that the types implement the trait.
macro_rules! implement {
    ([$($interface:tt)*] $($named:ty),*) => {
        const _: () = {
            const fn is<T: $($interface)*>() {}
            $(is::<$named>();)*
        };
    };
}

mod raft_core_items {
    include!("../6500476/api/raft_core.rs");
}

mod raft_storage_items {
    include!("../6500476/api/raft_storage.rs");
}

mod raft_net_items {
    include!("../6500476/api/raft_net.rs");
}

mod raft_actor_items {
    include!("../6500476/api/raft_actor.rs");
}

/// The items that commit fcc1f02 added. For types that this commit only renamed, the modules above cover the members.
#[allow(unused_imports)]
mod fcc1f02 {
    mod raft_core_items {
        include!("../fcc1f02/api/raft_core.rs");
    }

    mod raft_storage_items {
        include!("../fcc1f02/api/raft_storage.rs");
    }

    mod raft_net_items {
        include!("../fcc1f02/api/raft_net.rs");
    }

    mod raft_actor_items {
        include!("../fcc1f02/api/raft_actor.rs");
    }
}

/// HTTP, databases and SQLite. These lines only check types, because `make semver` sees all other changes.
#[allow(unreachable_patterns)]
mod e5aaa45f {
    include!("../e5aaa45f/api/raft_actor.rs");
    include!("../e5aaa45f/api/raft_http.rs");
    include!("../e5aaa45f/api/raft_sqlite.rs");
}

/// The variants of renamed enums can still be imported through the old name.
#[allow(unused_imports)]
mod variants_of_renamed_enums {
    use raft_actor::{
        Amount::Bytes, Logged::Cancel, Origin::Flag, ReadObstacle::Behind, Why::Silent,
    };
}
