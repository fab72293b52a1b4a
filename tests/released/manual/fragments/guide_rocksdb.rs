use raft_actor::rocks::{Application, Rocks, Transaction};
use raft_actor::{ApplyError, Config, Consistency, EntryContext, OnDisk, Raft};

struct Names;

impl Application for Names {
    type Command = String;
    type Response = ();

    fn apply(tx: &Transaction<'_>, _: EntryContext, name: String) -> Result<(), ApplyError> {
        if tx.get(&name)?.is_some() {
            return Err(ApplyError::new("the name is taken"));
        }
        tx.put(name, []);
        Ok(())
    }
}

async fn run(config: Config) -> anyhow::Result<()> {
    let raft = Raft::start_with(config, OnDisk::<Rocks<Names>>::new()).await?;
    raft.of::<OnDisk<Rocks<Names>>>().apply(&"ann".into()).await?;

    let view = Rocks::<Names>::read(&raft, Consistency::Linearizable).await?;
    println!("{} names begin with a", view.range("a".."b").count());
    Ok(raft.shutdown().await?)
}
