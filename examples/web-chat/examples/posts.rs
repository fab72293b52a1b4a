//! actix-web and a node in a `main` without `Service`. Run it with the arguments 1, 2 and 3.

use actix::Addr;
use actix_web::error::{ErrorInternalServerError, ErrorServiceUnavailable};
use actix_web::{App, HttpResponse, HttpServer, http::StatusCode, web};
use raft_actor::{Config, Propose, RaftActor, Shutdown, WaitForEnd};
use raft_http::{Api, wire::Problem};

async fn add(raft: web::Data<Addr<RaftActor>>, text: String) -> actix_web::Result<HttpResponse> {
    let proposal = Propose::of(&text).map_err(ErrorInternalServerError)?;
    match raft.send(proposal).await.map_err(ErrorServiceUnavailable)? {
        Ok(committed) => Ok(HttpResponse::Ok().json(committed.index.0)),
        Err(error) => {
            let problem = Problem::from(error); // The HTTP status and the JSON of an error.
            let status = StatusCode::from_u16(problem.status).map_err(ErrorInternalServerError)?;
            Ok(HttpResponse::build(status).json(problem))
        }
    }
}

#[actix::main]
async fn main() -> anyhow::Result<()> {
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("info"));
    let id = std::env::args().nth(1).expect("pass 1, 2 or 3").parse()?;
    let address = |n: u16| format!("127.0.0.1:{}", 7000 + n);
    let config = Config::at(address(id)).cluster([1, 2, 3].map(address));
    let raft = RaftActor::start(config.data_dir(format!("web/{id}"))).await?;
    let _admin = raft_http::serve(format!("127.0.0.1:{}", 9000 + id), &raft, Api::new()).await?;

    let data = web::Data::new(raft.clone());
    let app = move || {
        App::new()
            .app_data(data.clone())
            .route("/posts", web::post().to(add))
    };
    let server = HttpServer::new(app)
        .shutdown_timeout(1) // By default, one open WebSocket delays the exit by 30 s.
        .bind(("127.0.0.1", 8000 + id))?;

    tokio::select! {
        // The server returns after Ctrl-C or SIGTERM.
        served = server.run() => served?,
        // Without this branch, the server would keep running on a node that has failed.
        ended = raft.send(WaitForEnd) => return Ok(ended??),
    }
    Ok(raft.send(Shutdown).await??)
}
