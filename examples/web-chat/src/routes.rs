//! The HTTP routes.

use actix_web::{HttpRequest, HttpResponse, web};
use raft_http::wire::Code;
use tokio::sync::Semaphore;

use crate::chat::{Author, Chat};
use crate::error::Error;
use crate::room::Room;
use crate::socket::{self, Bookmark};

/// A larger body receives the status 413, and a larger message closes its socket.
const MAX_REQUEST_BYTES: usize = 8 * 1024;

/// The addresses that the page tries when it has lost its connection.
pub(crate) struct Fallbacks(pub(crate) Vec<String>);

pub(crate) fn configure(config: &mut web::ServiceConfig) {
    config
        .app_data(web::JsonConfig::default().limit(MAX_REQUEST_BYTES))
        .route("/", web::get().to(get_page))
        .route("/chat.js", web::get().to(get_script))
        .route("/fallbacks", web::get().to(get_fallbacks))
        .route("/names", web::post().to(claim_name))
        .route("/socket", web::get().to(open_socket));
}

async fn get_page() -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        // The browser then refuses to turn a string into HTML, so a user's text cannot become markup by mistake.
        .insert_header((
            "Content-Security-Policy",
            "script-src 'self'; require-trusted-types-for 'script'",
        ))
        .body(include_str!("../page/index.html"))
}

async fn get_script() -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/javascript; charset=utf-8")
        .body(include_str!("../page/chat.js"))
}

async fn get_fallbacks(fallbacks: web::Data<Fallbacks>) -> HttpResponse {
    HttpResponse::Ok().json(&fallbacks.0)
}

async fn claim_name(
    chat: web::Data<Chat>,
    author: web::Json<Author>,
) -> Result<HttpResponse, Error> {
    chat.write(author.into_inner(), None).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn open_socket(
    chat: web::Data<Chat>,
    free_sockets: web::Data<Semaphore>,
    web::Query(mut bookmark): web::Query<Bookmark>,
    request: HttpRequest,
    body: web::Payload,
) -> actix_web::Result<HttpResponse> {
    let (response, session, frames) = actix_ws::handle(&request, body)?;
    let messages = frames
        .max_frame_size(MAX_REQUEST_BYTES)
        .aggregate_continuations()
        .max_continuation_size(MAX_REQUEST_BYTES);

    let Ok(permit) = free_sockets.into_inner().try_acquire_owned() else {
        return Err(Error::new(Code::Busy, "this node has too many clients").into());
    };

    // After a reset of the cluster, a client's old bookmark would skip new lines.
    let last_number = chat.read(Room::last_number).await?;
    let cluster = chat.cluster_id().await?;
    if bookmark.cluster != cluster || bookmark.after > last_number {
        bookmark = Bookmark { cluster, after: 0 };
    }

    actix::spawn(async move {
        socket::serve(chat, session, messages, bookmark).await;
        drop(permit);
    });
    Ok(response)
}
