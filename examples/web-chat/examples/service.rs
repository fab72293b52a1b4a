//! Actors and actix-web in a `Service`.
//!
//! To add a state machine, call `program.start_with(Posts::default(), |_| Api::of::<Posts>())`. The handler of `Compacted`
//! expects a state such as `struct Posts(Vec<Post>)`.

use actix::prelude::*;
use actix_web::error::{ErrorInternalServerError, ErrorServiceUnavailable};
use actix_web::{App, HttpResponse, HttpServer, http::StatusCode, web};
use raft_actor::{Compacted, Delivered, Propose, RaftActor, Subscribe, SubscriptionEnd};
use raft_http::{Api, Service, wire::Problem};

#[derive(clap::Args)]
struct Flags {
    /// The address of the web server.
    #[arg(long, default_value = "127.0.0.1:8080")]
    web: String,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Post {
    text: String,
}

struct Printer;

impl Actor for Printer {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Printer {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) {
        match event.command_as::<Post>() {
            Ok(post) => println!("{} {:?}", event.index, post.text),
            Err(error) => println!("{} is not a post: {error}", event.index),
        }
    }
}

/// Once you add a state machine, a new node can receive its state in place of the old posts.
impl Handler<Compacted> for Printer {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Context<Self>) {
        // Returning would move the cursor past posts that were never printed.
        let Compacted::Snapshot(mut state) = compacted else {
            panic!("posts were removed from the log before they were printed");
        };
        let posts: Vec<Post> = raft_actor::read_snapshot(&mut state).expect("a list of posts");
        for post in posts {
            println!("earlier {:?}", post.text);
        }
    }
}

async fn add(raft: web::Data<Addr<RaftActor>>, text: String) -> actix_web::Result<HttpResponse> {
    let proposal = Propose::of(&Post { text }).map_err(ErrorInternalServerError)?;
    match raft.send(proposal).await.map_err(ErrorServiceUnavailable)? {
        Ok(committed) => Ok(HttpResponse::Ok().json(committed.index.0)),
        Err(error) => {
            let problem = Problem::from(error); // The HTTP status and the JSON of an error.
            let status = StatusCode::from_u16(problem.status).map_err(ErrorInternalServerError)?;
            Ok(HttpResponse::build(status).json(problem))
        }
    }
}

fn main() -> std::process::ExitCode {
    let (service, flags) = Service::with_flags::<Flags>();
    service.run_actors(async move |program| {
        let raft = program.start(|_| Api::of_commands::<Post>()).await;
        let printer = Printer.start();
        let subscribe = Subscribe::from_cursor("printer", printer.clone().recipient::<Delivered>())
            .or_compacted(printer.recipient());
        let subscription = raft.send(subscribe).await??;

        let app = move || {
            App::new()
                .app_data(web::Data::new(raft.clone()))
                .route("/posts", web::post().to(add))
        };
        let server = HttpServer::new(app)
            .disable_signals()
            .bind(&flags.web)
            .map_err(|error| format!("cannot listen on {}: {error}", flags.web))?
            .run();

        let handle = server.handle();
        actix::spawn(async move {
            program.ready_until_shutdown().await;
            handle.stop(true).await;
        });
        tokio::select! {
            served = server => Ok(served?),
            SubscriptionEnd::SubscriberGone = subscription.ended() => Err("the printer has failed".into()),
        }
    })
}
