use std::ops::ControlFlow;
use raft_actor::{EntryContext, Position, SimpleStateMachine, TypedRaft, Update};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Orders(Vec<String>);

impl SimpleStateMachine for Orders {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, order: String) {
        self.0.push(order);
    }
}

/// Adding an order twice must do no harm.
async fn add_to_search_index(order: &str) -> anyhow::Result<()> {
    println!("indexed {order}");
    Ok(())
}

async fn run_worker(orders: TypedRaft<Orders>) -> anyhow::Result<()> {
    let updates = orders.updates(Position::Cursor("search".into())).await?;
    updates.for_each_applied(async move |update| {
        match update {
            Update::Command { command, .. } => add_to_search_index(&command).await?,
            // The next commands are no longer in the log, as on a node with a new disk. This is their result.
            Update::Snapshot(snapshot) => {
                for order in snapshot.into_state::<Orders>()?.0 {
                    add_to_search_index(&order).await?;
                }
            }
            _ => {} // Timers and upgrades.
        }
        Ok(ControlFlow::Continue(()))
    }).await
}
