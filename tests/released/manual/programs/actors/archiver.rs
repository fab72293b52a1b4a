use std::{fs::File, io, io::Write, path::Path, path::PathBuf, time::Duration};

use actix::prelude::*;
use raft_actor::{Compacted, Delivered, read_snapshot};

use crate::board::{Board, Post};
use raft_actor::{CommandOutcome, Update, UpdateBatch};

impl Handler<UpdateBatch> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, batch: UpdateBatch, _: &mut Context<Self>) -> Self::Result {
        let mut posts = Vec::new();
        for update in batch {
            match update.decode::<Post>() {
                Update::Command {
                    outcome: CommandOutcome::Refused,
                    ..
                } => {}
                Update::Command { at, command, .. } => posts.push((at.index.0, command)),
                Update::Snapshot(mut snapshot) => {
                    let board: Board =
                        read_snapshot(&mut snapshot).expect("the snapshot is a board");
                    posts.extend(board.posts);
                }
                _ => {} // Timers, upgrades, and commands that are not posts.
            }
        }
        self.save(posts)
    }
}

pub struct Archiver {
    pub folder: PathBuf,
}

impl Actor for Archiver {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) -> Self::Result {
        match event.command_as::<Post>() {
            Ok(post) => self.save(vec![(event.index.0, post)]),
            Err(_) => self.save(Vec::new()), // A client has sent something that is not a post.
        }
    }
}

impl Handler<Compacted> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, compacted: Compacted, _: &mut Context<Self>) -> Self::Result {
        let Compacted::Snapshot(mut snapshot) = compacted else {
            panic!("a node with a state machine always has a snapshot");
        };
        let board: Board = read_snapshot(&mut snapshot).expect("the snapshot is a board");
        self.save(board.posts.into_iter().collect())
    }
}

impl Archiver {
    /// Writes a file for each post, and retries until that works.
    fn save(&self, posts: Vec<(u64, Post)>) -> AtomicResponse<Self, ()> {
        let folder = self.folder.clone();
        let work = async move {
            for (index, post) in posts {
                while let Err(error) = write_file(&folder.join(index.to_string()), &post.text) {
                    eprintln!("cannot save post {index}: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        };
        AtomicResponse::new(Box::pin(work.into_actor(self)))
    }
}

fn write_file(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    writeln!(file, "{text}")?;
    file.sync_all()
}
