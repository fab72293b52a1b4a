//! Every public item of the library crates, as the released commits have it: a program that uses any of it compiles.
//!
//! The files in `api` have a line for each item. A function there has the signature that was released and calls the function as
//! it is now, a struct is taken apart and put together again by its public fields, and an enum is matched by its variants, without
//! `_` where a program can leave that out.

#![allow(
    clippy::all,
    clippy::pedantic,
    dead_code,
    unused_variables,
    reason = "it is compiled, and never runs"
)]

/// Whether the types implement the trait.
macro_rules! implement {
    ([$($interface:tt)*] $($named:ty),*) => {
        const _: () = {
            const fn is<T: $($interface)*>() {}
            $(is::<$named>();)*
        };
    };
}

mod raft_core_items {
    include!("../api/raft_core.rs");
}

mod raft_storage_items {
    include!("../api/raft_storage.rs");
}

mod raft_net_items {
    include!("../api/raft_net.rs");
}

mod raft_actor_items {
    include!("../api/raft_actor.rs");
}

/// What commit fcc1f02 added. The members of a type that it only renamed are checked above.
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

/// The variants of enums that have another name since can be imported by the old one.
#[allow(unused_imports)]
mod variants_of_renamed_enums {
    use raft_actor::{
        Amount::Bytes, Logged::Cancel, Origin::Flag, ReadObstacle::Behind, Why::Silent,
    };
}
