//! The public methods of `Config`, with one `impl` block for each heading of the API reference.
//!
//! Rustdoc shows the blocks in the order of these declarations. The blank lines keep rustfmt from sorting them.

mod cluster;

mod tuning;

mod alternatives;
