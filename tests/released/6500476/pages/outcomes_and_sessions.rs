use raft_actor::{OpenSession, Raft, SessionId};
async fn example(raft: Raft) -> anyhow::Result<()> {
let session = raft.open_session(OpenSession::new()).await?;
let sequence = session.reserve();
// Keep session.id(), the sequence and the command on a disk of yours; then:
session.propose_as(sequence, "pay 5").await?;

// After a crash, on any node: answered as it was, or applied now.
let session = raft.resume_session(session.id(), sequence);
session.propose_as(sequence, "pay 5").await?;
Ok(())
}
