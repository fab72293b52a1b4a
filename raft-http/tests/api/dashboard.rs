//! The route of the dashboard. The tests in `tests/dashboard/` of the workspace run the page in a browser.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_http::axum::Router;
use raft_http::axum::routing::get;
use raft_http::{Access, Api, HttpConfig, Right, Server};
use ring::digest::{SHA256, digest};

use crate::support::{Http, serve_plain};

/// How the page of a node that is starting replaces itself.
const RELOAD: &str = "onReport(() => location.reload())";

/// Returns the page, after checking that its policy allows its script and its style sheet.
async fn page(http: &Http) -> String {
    let response = http.get("/").await;
    assert_eq!(response.status, 200);
    assert_eq!(response.headers["content-type"], "text/html; charset=utf-8");
    assert_eq!(response.headers["x-content-type-options"], "nosniff");
    let policy = response.headers["content-security-policy"]
        .to_str()
        .unwrap();
    assert!(
        policy.starts_with("default-src 'none';") && policy.ends_with("frame-ancestors 'none'")
    );
    let page = String::from_utf8(response.bytes.to_vec()).unwrap();
    for (tag, start) in [("script", "<script type=\"module\">"), ("style", "<style>")] {
        let (_, rest) = page.split_once(start).unwrap();
        let (text, _) = rest.split_once(&format!("</{tag}")).unwrap();
        let hash = STANDARD.encode(digest(&SHA256, text.replace("\r\n", "\n").as_bytes()));
        assert!(
            policy.contains(&format!("{tag}-src 'sha256-{hash}';")),
            "{tag}: {policy}"
        );
    }
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_needs_no_token_and_gets_its_panels_with_the_node() {
    let access = Access::new().token("0123456789abcdef", [Right::Read]);
    let server = Server::bind(HttpConfig::new("127.0.0.1:0").access(access)).unwrap();
    let http = Http::new(server.addresses()[0]);
    assert!(page(&http).await.contains(RELOAD));

    let cluster = serve_plain(1).await;
    let api = Api::new()
        .dashboard_panel("#one {}\r\n", "one();\r\n// A comment")
        .dashboard_panel("#two {}", "two();");
    server.attach(cluster.raft(1), api).await.unwrap();
    let page = page(&http).await;
    assert!(page.contains("#one {}\n#two {}</style>"));
    assert!(page.contains("{\none();\n// A comment\n}\n{\ntwo();\n}\n</script>"));
    assert!(!page.contains(RELOAD));
    http.get("/v1/cluster")
        .await
        .problem(401, "unauthenticated", "none");
    http.send("POST", "/", "")
        .await
        .problem(405, "method_not_allowed", "none");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_dashboard_a_program_has_its_own_root() {
    let cluster = serve_plain(1).await;
    let own = Router::new().route("/", get(async || "own"));
    let api = Api::new().without_dashboard().routes(Right::Read, own);
    let server = raft_http::serve("127.0.0.1:0", cluster.raft(1), api)
        .await
        .unwrap();
    assert_eq!(Http::new(server.addresses()[0]).get("/").await.bytes, "own");
}
