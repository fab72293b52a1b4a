//! Authentication and rights of clients, and the checks of `Origin` and `Host`.

use std::path::Path;
use std::sync::Arc;

use raft_http::axum::{Router, routing::post};
use raft_http::{Access, Api, HttpConfig, Right, ServeError, Server};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Answer, Connect as _, Http, serve_plain, serve_plain_with};
use test_support::write_private;

pub(crate) const OPEN_PATHS: [&str; 4] = ["/livez", "/readyz", "/leader", "/v1/openapi.json"];

fn token(right: &str) -> String {
    format!("secret-token-for-{right}")
}

#[tokio::test]
async fn foreign_web_pages_are_refused() {
    let cluster = serve_plain_with(1, |config| {
        config.access(Access::new().allow_host("raft.example.test"))
    })
    .await;
    let http = cluster.http(1);
    http.post("/v1/commands", json!(1)).await.ok();
    let last = cluster.raft(1).status().await.unwrap().last;
    for (name, value, code) in [
        ("origin", "http://example.test", "foreign_origin"),
        ("origin", "http://127.0.0.1:1", "foreign_origin"),
        ("origin", "null", "foreign_origin"),
        ("sec-fetch-site", "cross-site", "foreign_origin"),
        ("sec-fetch-site", "same-site", "foreign_origin"),
        ("host", "127.0.0.1.example.test", "foreign_host"),
        ("host", "localhost.example.test:80", "foreign_host"),
        ("host", "example.test@localhost", "foreign_host"),
    ] {
        let foreign = http.with(name, value);
        foreign
            .post("/v1/commands", json!(1))
            .await
            .problem(403, code, "none");
        foreign
            .send("POST", "/v1/sessions", "")
            .await
            .problem(403, code, "none");
        foreign.get("/metrics").await.problem(403, code, "none");
        assert_eq!(foreign.get("/livez").await.status, 200);
    }
    for form in [
        "text/plain",
        "application/x-www-form-urlencoded",
        "multipart/form-data; boundary=a",
    ] {
        let refused = http
            .with("content-type", form)
            .send("POST", "/v1/commands", "1")
            .await;
        refused.problem(415, "unsupported_media_type", "none");
    }
    http.send("POST", "/v1/commands", "1")
        .await
        .problem(415, "unsupported_media_type", "none");
    assert_eq!(cluster.raft(1).status().await.unwrap().last, last);

    for own in [
        http.with("origin", &format!("http://{}", http.address)),
        http.with("origin", "https://raft.example.test"),
        http.with("origin", "https://proxy.example.test")
            .with("sec-fetch-site", "same-origin"),
        http.with("host", "LOCALHOST:1"),
        http.with("host", "[::1]"),
        http.with("host", "raft.example.test"),
    ] {
        own.post("/v1/commands", json!(1)).await.ok();
    }
}

#[tokio::test]
async fn a_page_at_another_port_of_the_servers_host_is_foreign() {
    let cluster = serve_plain_with(1, |_| HttpConfig::new("localhost:0")).await;
    let foreign = cluster.http(1).with("origin", "http://localhost:3000");
    foreign
        .send("POST", "/v1/sessions", "")
        .await
        .problem(403, "foreign_origin", "none");
}

#[tokio::test]
async fn every_described_route_needs_its_own_right() {
    let rights = [
        ("read", Right::Read),
        ("write", Right::Write),
        ("admin", Right::Admin),
    ];
    let access = rights.iter().fold(Access::new(), |access, (name, right)| {
        access.token(token(name), [*right])
    });
    assert!(!format!("{access:?}").contains("secret"));
    let cluster = serve_plain_with(1, |config| config.access(access.clone())).await;
    let http = cluster.http(1).with("host", "any.example.test");
    let bearer = |right| http.with("authorization", &format!("bearer {}", token(right)));

    let description = http.get("/v1/openapi.json").await.ok();
    let paths = description["paths"].as_object().unwrap();
    assert!(paths.len() >= 18, "{:?}", paths.keys());
    for (path, operations) in paths
        .iter()
        .filter(|(path, _)| !OPEN_PATHS.contains(&path.as_str()))
    {
        for (method, operation) in operations.as_object().unwrap() {
            let method = method.to_uppercase();
            let path = path.replace("{id}", "9");
            let all_needed = operation["security"][0]["token"].as_array().unwrap();
            let needed = all_needed[0].as_str().unwrap();
            for stranger in [
                http.clone(),
                bearer("nothing"),
                http.with("authorization", &token(needed)),
            ] {
                let refused = stranger
                    .send(&method, &format!("{path}?token={}", token(needed)), "")
                    .await;
                assert_eq!(
                    (refused.status, &refused.headers["www-authenticate"]),
                    (401, &"Bearer".parse().unwrap())
                );
                assert!(!format!("{refused:?}").contains("secret"));
            }
            for (right, _) in rights {
                let answer = bearer(right).send(&method, &path, "").await;
                assert_eq!(
                    [401, 403].contains(&answer.status),
                    right != needed || all_needed.len() > 1,
                    "{method} {path}: {answer:?}"
                );
            }
        }
    }
    assert_eq!(http.get("/livez").await.status, 200);
}

#[tokio::test]
async fn a_public_address_needs_protection() {
    let files = tempfile::tempdir().unwrap();
    write_certificate(&new_ca(), files.path());
    let tokens = Access::new().token(token("read"), [Right::Read]);
    let public = HttpConfig::new("0.0.0.0:0");
    let with_tls = public
        .clone()
        .tls(files.path().join("pem"), files.path().join("key"));
    let with_tokens = public.clone().access(tokens);
    for config in [public, with_tls, with_tokens] {
        assert!(matches!(
            Server::bind(config),
            Err(ServeError::Unprotected(_))
        ));
    }
    let weak = HttpConfig::new("127.0.0.1:0").access(Access::new().token("short", [Right::Read]));
    assert!(matches!(Server::bind(weak), Err(ServeError::Token(1))));
}

#[tokio::test]
async fn a_router_needs_tokens_or_an_application_that_checks_its_clients() {
    let cluster = serve_plain(1).await;
    let router = |access| {
        let own = Router::new().route("/own", post(async || "own"));
        raft_http::router(
            cluster.raft(1),
            Api::new().routes(Right::Write, own),
            access,
        )
    };
    let refused = router(Access::new()).await;
    assert!(matches!(refused, Err(ServeError::UnprotectedRouter)));

    for (access, status) in [
        (Access::new().token(token("write"), [Right::Write]), 401),
        (Access::new().insecure(true), 200),
    ] {
        let app = router(access).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = Http::new(listener.local_addr().unwrap());
        tokio::spawn(raft_http::axum::serve(listener, app).into_future());
        for path in ["/v1/commands", "/own"] {
            assert_eq!(http.post(path, json!(1)).await.status, status);
        }
    }
}

pub(crate) type Ca = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn new_ca() -> Ca {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issue(ca: &Ca) -> (rcgen::Certificate, KeyPair) {
    let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, ca).unwrap(), key)
}

pub(crate) fn write_certificate(ca: &Ca, folder: &Path) {
    let (certificate, key) = issue(ca);
    std::fs::write(folder.join("pem"), certificate.pem()).unwrap();
    write_private(folder.join("key"), key.serialize_pem());
}

/// Makes a request over TLS 1.2, with a certificate from `client_ca` if there is one.
pub(crate) async fn https(
    http: &Http,
    server_ca: &Ca,
    client_ca: Option<&Ca>,
    path: &str,
) -> std::io::Result<Answer> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(server_ca.der().clone()).unwrap();
    #[allow(deprecated)] // The provider that the library uses.
    let config = rustls::ClientConfig::builder_with_protocol_versions(&[&rustls::version::TLS12])
        .with_root_certificates(roots);
    let config = match client_ca.map(issue) {
        None => config.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
            config
                .with_client_auth_cert(vec![CertificateDer::from(certificate)], key)
                .unwrap()
        }
    };
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = TcpStream::connect(&http.address).await?;
    let stream = connector
        .connect("localhost".try_into().unwrap(), stream)
        .await?;
    Ok(http.send_on(stream, "GET", path, "").await)
}

#[tokio::test]
async fn client_certificates_give_rights_and_server_certificates_can_be_renewed() {
    let files = tempfile::tempdir().unwrap();
    let server_ca = new_ca();
    let client_ca = new_ca();
    let file = |name| files.path().join(name);
    write_certificate(&server_ca, files.path());
    std::fs::write(file("ca"), client_ca.pem()).unwrap();
    let tls = |config: HttpConfig| {
        config
            .tls(file("pem"), file("key"))
            .client_ca(file("ca"), [Right::Read])
    };
    let cluster = serve_plain_with(1, tls).await;
    let http = cluster.http(1);
    let status = async |server, client, path| {
        https(&http, server, client, path)
            .await
            .ok()
            .map(|answer| answer.status)
    };

    assert_eq!(status(&server_ca, None, "/livez").await, Some(200));
    assert_eq!(status(&server_ca, None, "/metrics").await, Some(401));
    assert_eq!(
        status(&server_ca, Some(&client_ca), "/metrics").await,
        Some(200)
    );
    assert_eq!(
        status(&server_ca, Some(&client_ca), "/v1/proposals/1").await,
        Some(403)
    );

    std::fs::write(file("key"), "half of a key").unwrap();
    assert_eq!(status(&server_ca, None, "/livez").await, Some(200));
    let error = Server::bind(tls(HttpConfig::new("127.0.0.1:0")))
        .unwrap_err()
        .to_string();
    assert!(error.contains("it is not the PEM key of"), "{error}");
    let renewed_ca = new_ca();
    write_certificate(&renewed_ca, files.path());
    assert_eq!(status(&renewed_ca, None, "/livez").await, Some(200));
}

#[cfg(feature = "cli")]
#[test]
fn a_setting_of_the_server_needs_its_address() {
    #[derive(clap::Parser)]
    struct Args {
        #[command(flatten)]
        http: raft_http::HttpArgs,
    }

    let config = |line: &str| {
        let args = <Args as clap::Parser>::parse_from(line.split_whitespace());
        args.http.config()
    };
    assert!(config("kv").unwrap().is_none());

    for flags in [
        "--http-tokens=tokens",
        "--http-cert=cert --http-key=key",
        "--http-host=example.com",
        "--http-origin=https://example.com",
        "--http-keep-alive=1s",
        "--http-insecure",
    ] {
        let error = config(&format!("kv {flags}")).unwrap_err();
        assert!(matches!(error, raft_http::ServeError::NoAddress), "{flags}");
    }
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn tokens_are_read_from_a_file() {
    #[derive(clap::Parser)]
    struct Args {
        #[command(flatten)]
        http: raft_http::HttpArgs,
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let line = [
            "kv",
            "--http",
            "127.0.0.1:0",
            "--http-tokens",
            file.path().to_str().unwrap(),
        ];
        <Args as clap::Parser>::parse_from(line).http.config()
    };

    let secret = token("read");
    for (text, expected) in [
        ("# none\n".to_owned(), "it contains no token"),
        (format!("\n{secret}"), "line 2 must have the form"),
        (format!("{secret} read"), "line 1 must have the form"),
        ("read secret".to_owned(), "at least 16"),
        (
            format!("// ann: read {secret}"),
            "line 1 looks like a comment",
        ),
        (
            "read ${secret_of_the_job}".to_owned(),
            "line 1 has a placeholder",
        ),
        ("\n".repeat(2 << 20), "larger than 1 MiB"),
    ] {
        let error = read(&text).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }

    let config = read(&format!(
        "\u{feff}# a comment\r\n\r\nRead, admin\t{secret} \r\n"
    ))
    .unwrap()
    .unwrap();
    let cluster = serve_plain_with(1, |_| config.clone()).await;
    let http = cluster
        .http(1)
        .with("authorization", &format!("Bearer {secret}"));
    assert_eq!(http.get("/metrics").await.status, 200);
    http.post("/v1/commands", json!(1))
        .await
        .problem(403, "forbidden", "none");
}

#[tokio::test]
async fn the_file_of_tokens_can_have_quotes_and_any_unicode_encoding() {
    let cluster = serve_plain(1).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let secret = token("read");
    let text = format!("\u{feff}zoë: read {secret} \r\n");

    for content in [
        format!("read \"{secret}\"\n").into_bytes(),
        format!("read '{secret}'").into_bytes(),
        format!("\u{feff}# two files\n{text}").into_bytes(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        std::fs::write(&file, content).unwrap();
        let config = HttpConfig::new("127.0.0.1:0").access(Access::new().token_file(file.path()));
        let server = raft_http::serve(config, cluster.raft(1), raft_http::Api::new())
            .await
            .unwrap();

        // A file of variables can leave the quotes in a client's token.
        for (given, status) in [
            (secret.clone(), 200),
            (format!("\"{secret}\""), 200),
            (format!("\"{secret}"), 401),
            ("\"\"".to_owned(), 401),
        ] {
            let http =
                Http::new(server.addresses()[0]).with("authorization", &format!("Bearer {given}"));
            assert_eq!(http.get("/v1/node").await.status, status, "{given}");
        }
    }
}

#[tokio::test]
async fn only_allowed_origins_can_use_the_api_from_a_browser() {
    const APP: &str = "https://app.example.test";
    let access = Access::new()
        .allow_origin("https://App.example.test:443/")
        .token(token("read"), [Right::Read])
        .token(token("all"), [Right::Read, Right::Write]);
    let cluster = serve_plain_with(1, |config| config.access(access.clone())).await;
    let from = |origin| {
        cluster
            .http(1)
            .with("origin", origin)
            .with("sec-fetch-site", "cross-site")
    };
    let preflight = from(APP)
        .with("access-control-request-method", "POST")
        .with(
            "access-control-request-headers",
            "authorization,raft-proposal",
        );
    let headers = preflight.send("OPTIONS", "/v1/commands", "").await.headers;
    assert_eq!(headers["access-control-allow-origin"], APP);
    assert_eq!(
        headers["access-control-allow-headers"],
        "authorization,raft-proposal"
    );

    for (path, right, status) in [
        ("/v1/log", "read", 200),
        ("/v1/log", "all", 401),
        ("/v1/node", "read", 401),
    ] {
        let answer = from(APP)
            .get(&format!("{path}?access_token={}", token(right)))
            .await;
        assert_eq!(answer.status, status, "{path} {right}");
        assert_eq!(answer.headers["access-control-allow-origin"], APP);
    }
    for origin in [
        "http://app.example.test",
        "https://app.example.test:8443",
        "null",
    ] {
        let http = from(origin).with("authorization", &format!("Bearer {}", token("all")));
        let answer = http.post("/v1/commands", json!(1)).await;
        assert!(!answer.headers.contains_key("access-control-allow-origin"));
        answer.problem(403, "foreign_origin", "none");
    }
    for origin in [
        "*",
        "null",
        "app.example.test",
        "https://*.example.test",
        "https://example.test/app",
    ] {
        let config = HttpConfig::new("127.0.0.1:0").access(Access::new().allow_origin(origin));
        assert!(
            matches!(Server::bind(config), Err(ServeError::Origin(_))),
            "{origin}"
        );
    }
}
