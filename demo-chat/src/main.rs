//! A terminal chat on a replicated log. Each terminal runs one node, and all nodes show the messages in log order.
//!
//! On a terminal, the program draws a full-screen interface ([`tui`]). In scripts, and with `--plain`, it reads and
//! writes lines ([`plain`]). Both modes use [`node`], which starts and stops the replica, and [`chat`], which encodes
//! the messages. With `connect`, the program is not a node but a client of the nodes' HTTP servers ([`remote`]). With
//! `demo`, it also runs two more nodes ([`demo`]). The chat in the browser is `chat.js` and `outbox.js`.
//!
//! Exit codes:
//!
//! - 0 after `/quit`, `/leave`, ctrl-c or SIGTERM;
//! - 1 if the node failed after it started;
//! - 2 if the node could not start or the cluster rejected it;
//! - 3 if the node was removed from its cluster, in this run or an earlier one;
//! - 131 after ctrl-\\, which ends the program immediately.
//!
//! The last line on the standard error gives the cause.

mod args;
mod chat;
mod command;
mod demo;
mod gap;
mod lines;
mod logs;
mod members;
mod node;
mod plain;
mod platform;
mod printer;
mod remote;
mod status;
mod stderr;
mod tui;
mod wish;

use std::io::IsTerminal;

use clap::Parser;
use raft_actor::service::exit_without_secrets;

use crate::args::{Args, Mode};
use crate::node::Exit;

fn main() {
    let args = Args::try_parse().unwrap_or_else(|error| exit_without_secrets(&error));
    let exit = match args.command.settings() {
        Err(error) => Exit::failed_start(error),
        Ok(settings) => {
            if settings.supervised {
                demo::end_with_parent();
            }
            let demo = match &settings.mode {
                Mode::Node { demo, .. } => demo.clone(),
                Mode::Client(_) => None,
            };

            let system = actix::System::new();
            let plain = settings.plain
                || !std::io::stdin().is_terminal()
                || !std::io::stdout().is_terminal();
            let mut exit = if plain {
                system.block_on(plain::run(settings))
            } else {
                system.block_on(tui::run(settings))
            };

            // Dropping the system would wait for blocking tasks, such as a DNS lookup.
            std::mem::forget(system);
            if let Some(demo) = demo {
                demo.stop();
                exit = exit.with_advice(demo.continuation_notice());
            }
            exit
        }
    };

    if let Some(message) = exit.message {
        stderr::complain(&message);
    }
    std::process::exit(exit.code);
}
