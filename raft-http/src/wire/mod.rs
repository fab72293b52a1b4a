//! The JSON of requests and responses.
//!
//! These types are independent of those of raft-actor, so that the JSON does not change when the library does. Later
//! versions can add fields and codes, and clients must ignore those that they do not know.
//!
//! - Node ids are strings, because they can exceed 2^53, which JavaScript rounds. Indexes and terms are numbers.
//! - Positions (`7c1e94b0-42`), sessions (`7c1e94b0-17`) and proposals (`7c1e94b0-17.3`) begin with the first eight
//!   digits of the cluster id, so that another cluster refuses them.
//! - A command or response is JSON in a field such as `command`, or else bytes in a field such as `command_base64`.

/// Declares structs with the traits and the schema that all wire types have.
macro_rules! wire_types {
    ($($(#[$attribute:meta])* pub struct $name:ident { $($fields:tt)* })*) => {$(
        #[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
        $(#[$attribute])*
        #[non_exhaustive]
        pub struct $name { $($fields)* }
    )*};
}

mod admin;
mod cluster;
mod commands;
mod compare;
mod cursors;
mod log;
mod problem;
#[cfg(any(feature = "server", feature = "client"))]
mod queries;
mod secrets;
mod sql;
mod values;

pub use admin::*;
pub use cluster::*;
pub use commands::*;
pub use compare::*;
pub use cursors::*;
pub use log::*;
pub use problem::*;
#[cfg(any(feature = "server", feature = "client"))]
pub(crate) use queries::*;
#[doc(hidden)]
pub use secrets::describe_secrets;
pub use sql::*;
pub use values::*;
