//! Damages PEM files and token files in ordinary ways, and gives them to a node, a server and a client.
//!
//! Either everything works as with the intact files, or a message names the cause. No output contains a secret.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use base64::prelude::*;
use raft_actor::testing::Rng;
use raft_http::wire::Code;
use raft_http::{Access, Client, ClientConfig, HttpConfig, Method, Right, Server};
use raft_net::{Tls, TlsFiles};
use rcgen::IsCa;

use super::{Files, Subject, YEAR};
use crate::operation::log;
use crate::support::PATIENCE;

const SEEDS: u64 = 400;
const TOKENS: [&str; 2] = ["Zq3v8Kp1Xw7Ty5Rb2Nd9", "Hc6m4Js0Lf8Gu2Ve7Ak1"];
/// A part of a secret with this length must not appear in any output.
const SECRET_PART_LEN: usize = 12;

/// Parts of the messages that name a cause.
const CAUSES: [&str; 8] = [
    "check its line breaks",
    "without that mark",
    "must have its path",
    "in case it is a token",
    "must have the form",
    "printable ASCII",
    "missing line break",
    "is part of its token",
];

/// What editors, shells and templates do to a text.
const EDITS: [fn(&str) -> String; 12] = [
    |text| text.trim_end().to_owned(),
    |text| text.replace('\n', "\r\n"),
    |text| text.replace('\n', "\r"),
    |text| text.replace('\n', "\n\n"),
    |text| text.replace('\n', " "),
    |text| text.replace('\n', ""),
    |text| text.replace('\n', "\\n"),
    |text| text.replacen('\n', "", 1),
    |text| text.lines().map(|line| format!("  {line}\n")).collect(),
    |text| format!("\u{feff}{text}"),
    |text| format!("\"{}\"\n", text.trim_end()),
    |text| format!("'{text}'"),
];

/// The value of each setting that names a file.
type Settings = BTreeMap<&'static str, PathBuf>;

/// Returns the parts of each file. A connection needs the last part of each PEM file.
fn intact_parts(files: &Files) -> Vec<(&'static str, Vec<String>)> {
    let [unused, issuer] = ["unused", "intermediate"].map(Subject::ca);
    let cas = [&unused, &files.ca].map(|ca| ca.certificate(ca, YEAR));
    let chain = [
        files.node.certificate(&issuer, YEAR),
        issuer.certificate(&files.ca, YEAR),
    ];
    let tokens = vec![
        format!("ann: admin {}\n", TOKENS[0]),
        format!("bob: read,admin {}\n", TOKENS[1]),
    ];

    let mut parts = vec![("tokens", tokens)];
    for [ca, certificate, key] in [
        ["node-ca", "node-chain", "node-key"],
        ["server-ca", "server-chain", "server-key"],
        ["client-ca", "client-chain", "client-key"],
    ] {
        parts.push((ca, cas.to_vec()));
        parts.push((certificate, chain.to_vec()));
        parts.push((key, vec![files.node.key.serialize_pem()]));
    }
    parts
}

/// Damages and concatenates `parts`, and returns the value for their setting.
fn damage(files: &Files, parts: &[String], rng: &mut Rng) -> PathBuf {
    let mut parts = parts.to_vec();
    for _ in 0..rng.usize(1..=2) {
        let part = rng.choice(&mut parts).unwrap();
        *part = rng.choice(EDITS).unwrap()(part);
    }
    files.write("damaged", &parts);

    let text = parts.concat();
    match rng.usize(..10) {
        0 => return text.into(),
        1 => return BASE64_STANDARD.encode(text).into(),
        2 => {
            let utf_16: Vec<_> = format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect();
            std::fs::write(files.path("damaged"), utf_16).unwrap();
        }
        _ => {}
    }
    files.path("damaged")
}

/// Loads the files of a node, and sends a server one request with each of its credentials.
async fn use_files(settings: &Settings) -> Result<(), Box<dyn Error>> {
    let [ca, cert, key] = ["node-ca", "node-chain", "node-key"].map(|name| settings[name].clone());
    Tls::load(TlsFiles { ca, cert, key }, None)?;

    let server = Server::bind(
        HttpConfig::new("127.0.0.1:0")
            .idle_timeout(PATIENCE)
            .tls(&settings["server-chain"], &settings["server-key"])
            .client_ca(&settings["server-ca"], [Right::Admin])
            .access(Access::new().token_file(&settings["tokens"])),
    )?;

    let client = ClientConfig::new([server.url()])
        .ca(&settings["client-ca"])
        .attempt_timeout(PATIENCE);
    for config in [
        client.clone().token(TOKENS[0]),
        client.clone().token(TOKENS[1]),
        client.certificate(&settings["client-chain"], &settings["client-key"]),
    ] {
        let client = Client::with_config(config)?;
        let error = client
            .call::<()>(Method::GET, "/v1/admin/node", None)
            .await
            .unwrap_err();
        // The server has no node, so this is its answer to an authorised request.
        if error.code() != Some(Code::Starting) {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Returns whether everything has worked, and the log of this thread with the error.
async fn run(settings: &Settings) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
    let _guard = tracing::subscriber::set_default(subscriber.finish());

    let result = use_files(settings).await;
    let lines = std::fs::read_to_string(&file).unwrap();
    match result {
        Ok(()) => (true, lines),
        Err(error) => (false, format!("{lines}{error}\n{error:?}")),
    }
}

/// Returns parts of the secrets, as text and as lists of bytes.
fn secret_parts(files: &Files) -> Vec<String> {
    let key = files.node.key.serialize_pem();
    let encoded_key = BASE64_STANDARD.encode(&key);

    key.lines()
        .filter(|line| !line.starts_with('-'))
        .chain([encoded_key.as_str()])
        .chain(TOKENS)
        .flat_map(|line| line.as_bytes().as_chunks::<SECRET_PART_LEN>().0)
        .flat_map(|part| {
            [
                String::from_utf8_lossy(part).into_owned(),
                format!("{part:?}").replace(['[', ']'], ""),
            ]
        })
        .collect()
}

#[tokio::test]
async fn a_damaged_file_works_or_is_explained_without_its_secret() {
    // The threads of the servers use the log of the process.
    log();
    let files = Files {
        node: Subject::new("127.0.0.1", IsCa::NoCa),
        ..Files::new()
    };
    let secrets = secret_parts(&files);
    let find_secret = |text: &str| secrets.iter().find(|secret| text.contains(*secret));

    let all_parts = intact_parts(&files);
    let mut intact = Settings::new();
    for (name, parts) in &all_parts {
        files.write(name, parts);
        intact.insert(name, files.path(name));
    }
    let (works, output) = run(&intact).await;
    assert!(works && !output.contains("WARN"), "{output}");

    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let (name, parts) = rng.choice(&all_parts).unwrap();
        let mut settings = intact.clone();
        settings.insert(name, damage(&files, parts, &mut rng));

        let (works, output) = run(&settings).await;
        let is_explained = CAUSES.iter().any(|cause| output.contains(cause));
        assert!(works || is_explained, "seed {seed}, {name}: {output}");
        assert_eq!(find_secret(&output), None, "seed {seed}, {name}: {output}");
    }
    assert_eq!(find_secret(&log()), None);
}
