use std::{fs::File, io, io::Write, path::Path, path::PathBuf, time::Duration};

use actix::prelude::*;
use raft_actor::{Compacted, Delivered};

use crate::board::{Board, Post};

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
            Err(_) => self.save(Vec::new()), // The command is not a post.
        }
    }
}

impl Handler<Compacted> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, compacted: Compacted, _: &mut Context<Self>) -> Self::Result {
        let Compacted::Snapshot(snapshot) = compacted else {
            panic!("a node with a state machine always has a snapshot");
        };
        let board: Board = snapshot.into_state().expect("the snapshot is a board");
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
