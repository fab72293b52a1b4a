//! A server without credentials serves only its own user and root.

mod needs_setuid {
    use std::io::Write as _;
    use std::os::unix::fs::fchown;

    use raft_http::axum::{Router, routing::get};
    use raft_http::{Access, Api, HttpConfig, Right};
    use serde_json::json;
    use socket2::{Domain, Socket, Type};
    use test_cluster::Cluster;
    use tokio::net::TcpStream;

    use crate::access::OPEN_PATHS;
    use crate::operation::log;
    use crate::support::{Answer, Connect as _, Http, eventually, serve_plain_with};

    fn connect_as_another_user(http: &Http) -> std::net::TcpStream {
        let address: std::net::SocketAddr = http.address.parse().unwrap();
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
        fchown(&socket, Some(54321), None).unwrap();
        socket.connect(&address.into()).unwrap();
        socket.into()
    }

    async fn send_as_another_user(http: &Http, method: &str, path: &str) -> Answer {
        let stream = connect_as_another_user(http);
        stream.set_nonblocking(true).unwrap();
        http.send_on(TcpStream::from_std(stream).unwrap(), method, path, "")
            .await
    }

    /// Returns the loopback addresses of this machine.
    fn addresses() -> impl Iterator<Item = &'static str> {
        let addresses = ["127.0.0.1:0", "[::1]:0"].into_iter();
        addresses.filter(|address| std::net::TcpListener::bind(address).is_ok())
    }

    #[tokio::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn another_user_gets_only_the_health_checks_and_the_metrics() {
        for address in addresses() {
            let nodes = Cluster::in_folders(1).run().await;
            let api = || {
                Api::new().routes(
                    Right::Read,
                    Router::new().route("/own", get(async || "own")),
                )
            };
            let cluster = nodes.serve_with(api, |_| HttpConfig::new(address)).await;
            let http = cluster.http(1);
            eventually(async || (http.get("/readyz").await.status == 200).then_some(())).await;

            let mut description = http.get("/v1/openapi.json").await.ok();
            description["paths"]["/own"] = json!({"get": {}});
            let paths = description["paths"].as_object().unwrap();
            assert!(paths.contains_key("/v1/node/backup"));

            for (path, operations) in paths {
                for method in operations.as_object().unwrap().keys() {
                    let answer = send_as_another_user(
                        &http,
                        &method.to_uppercase(),
                        &path.replace("{id}", "9"),
                    )
                    .await;
                    if path == "/metrics" || OPEN_PATHS.contains(&path.as_str()) {
                        assert_eq!(answer.status, 200, "{path}");
                        continue;
                    }

                    let problem = answer.problem(403, "forbidden", "none");
                    let detail = problem["detail"].as_str().unwrap();
                    assert!(
                        detail.contains("user 54321") && detail.contains("--http-tokens"),
                        "{detail}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn another_user_cannot_write_by_closing_the_connection_at_once() {
        const REQUESTS: usize = 200;
        const REQUEST: &str = "POST /v1/commands HTTP/1.1\r\ncontent-type: application/json\r\ncontent-length: 1\r\n\r\n7";

        log();
        for address in addresses() {
            let cluster = serve_plain_with(1, |_| HttpConfig::new(address)).await;
            for _ in 0..REQUESTS {
                let mut stream = connect_as_another_user(&cluster.http(1));
                stream.write_all(REQUEST.as_bytes()).unwrap();
            }

            let refused = format!("status=\"403\"}} {REQUESTS}\n");
            eventually(async || cluster.raft(1).metrics().contains(&refused).then_some(())).await;
            assert!(log().contains("refused an HTTP request"));
            assert_eq!(
                cluster.http(1).get("/v1/log").await.ok()["entries"],
                json!([])
            );
        }
    }

    #[tokio::test]
    #[ignore = "needs root, to give a socket to another user"]
    async fn tokens_or_a_trusted_network_replace_the_check() {
        const TOKEN: &str = "a-token-of-another-user";

        for access in [
            Access::new().token(TOKEN, [Right::Read]),
            Access::new().insecure(true),
        ] {
            let cluster = serve_plain_with(1, |config| config.access(access.clone())).await;
            let http = cluster
                .http(1)
                .with("authorization", &format!("Bearer {TOKEN}"));
            send_as_another_user(&http, "GET", "/v1/node").await.ok();
        }
    }
}
