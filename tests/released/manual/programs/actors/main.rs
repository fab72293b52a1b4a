mod archiver;
mod board;
mod greeting;

use actix::prelude::*;
use raft_actor::{Delivered, Subscribe, SubscriptionEnd};
use raft_http::{Api, Service};

use crate::{archiver::Archiver, board::Board};

#[derive(clap::Args)]
struct Flags {
    /// The folder for the posts.
    #[arg(long)]
    archive: std::path::PathBuf,
}

fn main() -> std::process::ExitCode {
    let (service, flags) = Service::with_flags::<Flags>();
    service.run_actors(async move |program| {
        // This returns when the cluster has a leader, and this node has caught up.
        let raft = program.start_with(Board::default(), |_| Api::of::<Board>()).await;

        std::fs::create_dir_all(&flags.archive)?;
        let archiver = Archiver { folder: flags.archive }.start();
        let subscribe = Subscribe::from_cursor("archive", archiver.clone().recipient::<Delivered>())
            .or_compacted(archiver.recipient());
        let subscription = raft.send(subscribe).await??;

        greeting::greet(&raft).await?;

        // A panic ends only its actor. Exit then, so that a restart delivers the event again.
        // If the node itself stops, the service ends the program.
        tokio::select! {
            () = program.ready_until_shutdown() => Ok(()),
            SubscriptionEnd::SubscriberGone = subscription.ended() => Err("the archiver has failed".into()),
        }
    })
}
