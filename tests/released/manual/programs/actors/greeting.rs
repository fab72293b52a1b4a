use actix::Addr;
use raft_actor::{Fatal, Propose, ProposeError, RaftActor, Read};

use crate::board::{Board, Post};

pub async fn greet(raft: &Addr<RaftActor>) -> Result<(), Fatal> {
    let post = Post { text: "a node has started".into() };
    match raft.send(Propose::of(&post)?).await? {
        Ok(committed) => println!("posted number {}", committed.response_as::<usize>()?),
        Err(ProposeError::Refused { reason, .. }) => println!("refused: {reason}"),
        Err(error) if error.is_certainly_not_applied() => println!("not posted: {error}"),
        Err(error) => println!("perhaps posted: {error}"),
    }

    let count = raft.send(Read::new(|board: &Board| board.posts.len())).await??;
    println!("the board has {} posts", count.value);
    Ok(())
}
