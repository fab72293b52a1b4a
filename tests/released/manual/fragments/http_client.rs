use futures_util::StreamExt;
use raft_http::{Client, LogEvent};

async fn run() -> anyhow::Result<()> {
    let client = Client::new(["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"])?;
    client.propose(serde_json::json!({"Put": {"key": "colour", "value": "green"}})).await?;
    let colour: Option<String> = client.query("colour").await?.value.parse()?;

    let mut events = client.events("start");
    while let Some(event) = events.next().await {
        if let LogEvent::Command(entry) = event? {
            println!("{} {:?}", entry.index, entry.command);
        }
    }
    Ok(())
}
