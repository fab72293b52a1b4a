//! A model check of the real `raft-core` code. It tries every order of messages, writes and crashes within bounds.
//! `README.md` says what each model covers and what it leaves out.
//!
//! Read the modules in this order: [`disk`] and [`packet`] model lossy disks and a lossy network; [`node`] runs the
//! core on them; [`history`] and [`invariant`] define the invariants; [`cluster`] is the model that the checker
//! explores; [`bounds`], [`drop_filter`] and [`scenario`] limit it; [`models`] defines the five models; [`check`] runs
//! them and reports.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod disk;

pub mod packet;

pub mod node;

mod step;

mod cache;

pub mod invariant;

mod compare;

pub mod history;

pub mod action;

pub mod cluster;

pub mod bounds;

pub mod drop_filter;

pub mod scenario;

pub mod models;

pub mod check;

mod figures;

#[cfg(test)]
mod tests;
