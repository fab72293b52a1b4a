//! The route of the dashboard: one document, joined from the files in `src/dashboard/`.
//!
//! Invariants:
//! - The document contains no data, so it needs no credentials. Its script uses the same API as other clients.
//! - The browser runs only this document's script and style sheet, connects only to its origin, and never frames it.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use ring::digest::{SHA256, digest};

use crate::server::api::Dashboard;
use crate::server::node::Shared;

const HTML: &str = include_str!("../../dashboard/page.html");
const CSS: &str = include_str!("../../dashboard/page.css");
/// The files share one scope. Only the last one starts anything.
const SCRIPT: &str = concat!(
    include_str!("../../dashboard/common.js"),
    include_str!("../../dashboard/members.js"),
    include_str!("../../dashboard/timeline.js"),
    include_str!("../../dashboard/log.js"),
    include_str!("../../dashboard/actions.js"),
    include_str!("../../dashboard/main.js"),
);

/// The program's panels are not known until a node is attached, so this page then replaces itself.
pub(super) fn routes_while_starting() -> Router<Arc<Shared>> {
    routes(&Dashboard::default().with_panel("", "onReport(() => location.reload());"))
}

pub(super) fn routes(dashboard: &Dashboard) -> Router<Arc<Shared>> {
    // Browsers convert line breaks before they compute a hash.
    let join = |page: &str, panels: &str| [page, panels].concat().replace("\r\n", "\n");
    let css = join(CSS, &dashboard.css);
    let script = join(SCRIPT, &dashboard.script);

    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(&script),
        hash(&css),
    );
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (CONTENT_SECURITY_POLICY, policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (CACHE_CONTROL, "no-cache".to_owned()),
    ];

    let inline =
        format!("<style>{css}</style>\n<script type=\"module\">{script}</script>\n</head>");
    let page = Bytes::from(HTML.replacen("</head>", &inline, 1));
    Router::new().route("/", get(async move || (headers, page)))
}
