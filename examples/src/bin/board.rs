//! A notice board of actors. Each line of the input becomes a post, which every node prints and archives.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use actix::prelude::*;
use anyhow::Result;
use raft_actor::service::{Signals, parse_args};
use raft_actor::{
    Compacted, ConfigArgs, Delivered, EntryContext, LogIndex, Propose, RaftActor, Shutdown,
    SimpleStateMachine, Subscribe, WaitForEnd, WatchLeadership,
};
use serde::{Deserialize, Serialize};

/// Runs one node of a notice board.
#[derive(clap::Parser)]
struct Args {
    /// The name that appears with your posts.
    #[arg(long)]
    author: String,
    /// The folder in which this node keeps a file for each post.
    #[arg(long)]
    archive: PathBuf,
    #[command(flatten)]
    node: ConfigArgs,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Post {
    author: String,
    text: String,
}

/// The last 100 posts. A snapshot of this state replaces the old entries of the log.
#[derive(Default, Serialize, Deserialize)]
struct Board(BTreeMap<LogIndex, Post>);

impl SimpleStateMachine for Board {
    type Command = Post;
    type Response = ();

    fn apply(&mut self, at: EntryContext, post: Post) {
        self.0.insert(at.index, post);
        if self.0.len() > 100 {
            self.0.pop_first();
        }
    }
}

impl Board {
    /// Returns the post of an event. Like the state machine, it ignores a command of another type.
    fn from_event(event: &Delivered) -> Self {
        match event.command_as() {
            Ok(post) => Self(BTreeMap::from([(event.index, post)])),
            Err(_) => Self::default(),
        }
    }

    fn from_snapshot(compacted: Compacted) -> Result<Self> {
        match compacted {
            Compacted::Snapshot(snapshot) => Ok(snapshot.into_state()?),
            Compacted::Gap { .. } => anyhow::bail!("the node has no state machine"),
        }
    }

    /// Writes a file for each post. A cursor can repeat a post, which then only overwrites its own file.
    fn save(self, folder: &Path) -> Result<()> {
        for (index, Post { author, text }) in self.0 {
            let mut file = File::create(folder.join(format!("{index}.txt")))?;
            writeln!(file, "{author}: {text}")?;
            file.sync_all()?;
        }
        Ok(raft_actor::store::sync_folder(folder)?)
    }
}

/// Prints the board at each start of the program, and then each new post.
#[derive(Default)]
struct Printer {
    last_printed: LogIndex,
}

impl Printer {
    /// A snapshot also has the posts that were delivered before it, so this skips them.
    fn print(&mut self, board: &Board) {
        for (&index, Post { author, text }) in board.0.range(self.last_printed.next()..) {
            let line = format!("#{index} {author}: {text}");
            println!("{}", line.replace(char::is_control, " "));
            self.last_printed = index;
        }
    }
}

impl Actor for Printer {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Printer {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) {
        self.print(&Board::from_event(&event));
    }
}

impl Handler<Compacted> for Printer {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Context<Self>) {
        match Board::from_snapshot(compacted) {
            Ok(board) => self.print(&board),
            Err(error) => eprintln!("cannot show the older posts: {error}"),
        }
    }
}

/// Saves each post. Its cursor lets it continue after a restart of the actor or of the program.
struct Archiver {
    raft: Addr<RaftActor>,
    folder: PathBuf,
}

impl Actor for Archiver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let subscribe = Subscribe::from_cursor("archive", ctx.address().recipient::<Delivered>())
            .or_compacted(ctx.address().recipient());
        let sent = self.raft.send(subscribe);
        // While the actor waits, the node withdraws the events from before the restart. It logs a refusal itself.
        ctx.wait(sent.into_actor(self).map(|_, _, _| ()));
    }
}

impl Supervised for Archiver {}

impl Archiver {
    fn save(&self, posts: Result<Board>) -> AtomicResponse<Self, ()> {
        let folder = self.folder.clone();
        let saved = async { tokio::task::spawn_blocking(move || posts?.save(&folder)).await? };

        let response = saved.into_actor(self).then(|saved, archiver, ctx| {
            let Err(error) = saved else {
                return fut::ready(()).boxed_local();
            };
            eprintln!("cannot archive in {}: {error}", archiver.folder.display());
            // The result never becomes ready, so the restarted actor receives these posts again.
            ctx.stop();
            fut::wrap_future(std::future::pending()).boxed_local()
        });
        AtomicResponse::new(Box::pin(response))
    }
}

impl Handler<Delivered> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) -> Self::Result {
        self.save(Ok(Board::from_event(&event)))
    }
}

impl Handler<Compacted> for Archiver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, compacted: Compacted, _: &mut Context<Self>) -> Self::Result {
        eprintln!(
            "the log was compacted, so the archive continues with the last 100 posts of a snapshot"
        );
        self.save(Board::from_snapshot(compacted))
    }
}

/// Posts each line of the input. It blocks, so it needs its own thread.
fn post_input(raft: &Addr<RaftActor>, author: &str) -> Result<()> {
    for line in io::BufRead::split(io::stdin().lock(), b'\n') {
        let text = String::from_utf8_lossy(&line?).trim_end().to_owned();
        let post = Propose::of(&Post {
            author: author.to_owned(),
            text,
        })?;
        if let Err(error) = raft_actor::block_on(raft.send(post))? {
            eprintln!("the post is not confirmed: {error}");
        }
    }
    Ok(())
}

#[actix::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter("warn")
        .with_writer(io::stderr)
        .init();

    let Args {
        author,
        archive: folder,
        node,
    } = parse_args()?;
    let config = node.config()?;
    fs::create_dir_all(&folder)?;

    println!("waiting for the other nodes");
    let raft = RaftActor::start_with(config, Board::default()).await?;
    let mut signals = Signals::listen()?;

    let printer = Printer::default().start();
    let subscribe = Subscribe::from_start(printer.clone().recipient::<Delivered>())
        .or_compacted(printer.recipient());
    raft.send(subscribe).await??;

    let archiver = Archiver {
        raft: raft.clone(),
        folder,
    };
    // A supervisor restarts its actor only while an address of that actor exists.
    let _archiver = Supervisor::start(|_| archiver);

    let leadership = raft.send(WatchLeadership).await?;
    actix::spawn(leadership.while_leader(async |term| println!("this node leads term {term}")));

    println!("type a post, or stop the node with ctrl-c");
    let node = raft.clone();
    std::thread::spawn(move || {
        if let Err(error) = post_input(&node, &author) {
            eprintln!("cannot post: {error}");
        }
    });

    tokio::select! {
        ended = raft.send(WaitForEnd) => Ok(ended??),
        () = signals.wait_for_shutdown(|| ()) => Ok(raft.send(Shutdown).await??),
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        let post = |rng: &mut Rng| Post {
            author: rng.alphabetic().into(),
            text: rng.u32(..).to_string(),
        };
        check(Board::default, post, |board| board.0.clone())
            .seeds(seeds)
            .run();
    }

    #[test]
    fn the_board_is_replicated_correctly() {
        check_replication(20);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_board_is_replicated_correctly() {
            super::check_replication(200);
        }
    }
}
