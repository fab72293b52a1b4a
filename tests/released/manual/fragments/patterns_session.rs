use raft_actor::{OpenSession, Raft, StateMachine};

async fn pay<Bank: StateMachine>(raft: &Raft, payment: &Bank::Command) -> anyhow::Result<()> {
    let session = raft.open_session(OpenSession::new()).await?;
    let sequence = session.reserve();
    // Save session.id(), the sequence number and the command to your own disk here.
    session.apply_as::<Bank>(sequence, payment).await?;

    // After a crash, on any node: returns the first outcome, or applies the command now.
    let session = raft.resume_session(session.id(), sequence);
    session.apply_as::<Bank>(sequence, payment).await?;
    Ok(())
}
