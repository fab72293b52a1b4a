use std::time::Duration;
use raft_http::axum::{Router, http::StatusCode, routing::post};
use raft_http::{Api, Right, Service};
use raft_sqlite::{Db, Migration, Options, SqlOnly};

const VISITS: &str = "CREATE TABLE visits (at INTEGER DEFAULT (unixepoch()))";

#[derive(clap::Args)]
struct Flags {
    /// For how many seconds a visit is kept.
    #[arg(long, default_value_t = 3600)]
    keep_seconds: u32,
}

fn main() -> std::process::ExitCode {
    let (service, flags) = Service::with_flags::<Flags>();
    service
        .migrate(async |raft| {
            Db::<SqlOnly>::new(raft).migrate(&[Migration::new("visits", VISITS)]).await?;
            Ok(())
        })
        .task(async move |raft| {
            let db = Db::<SqlOnly>::new(raft);
            let sql = "DELETE FROM visits WHERE at < unixepoch() - ?1";
            loop {
                // Returning this error would end the program whenever the cluster has no leader.
                if let Err(error) = db.execute(sql, [flags.keep_seconds]).await {
                    tracing::warn!("cannot delete old visits: {error}");
                }
                tokio::time::sleep(Duration::from_secs(60)).await;
            }
        })
        .run(Db::<SqlOnly>::with(Options::new()), |raft| {
            let db = Db::<SqlOnly>::new(raft.clone());
            let visit = async move || match db.execute("INSERT INTO visits DEFAULT VALUES", []).await {
                Ok(_) => StatusCode::CREATED,
                Err(error) if error.is_certainly_not_applied() => StatusCode::SERVICE_UNAVAILABLE,
                Err(_) => StatusCode::GATEWAY_TIMEOUT,
            };
            Api::new().routes(Right::Write, Router::new().route("/visits", post(visit)))
        })
}
