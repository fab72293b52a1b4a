//! Concurrent queries get their own answers through nginx, and from a released server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use processes::Cluster;
use raft_actor::Consistency;
use raft_http::{Client, ClientConfig};
use serde_json::{Value, json};
use test_support::{TIMEOUT, free_ports};
use tokio::runtime;

use super::relay::Relay;
use crate::http::cluster::Program;
use crate::http::tools::start_nginx;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

const QUERIES_PER_BURST: usize = 50;
/// A client's second burst uses the connections that the first one has left.
const BURST_COUNT: usize = 2;
const CALL_COUNT: usize = BURST_COUNT * QUERIES_PER_BURST;

/// Queries a cluster of `kv` through nginx with its default settings.
pub(in crate::http) fn query_through_nginx(
    report: &mut Report,
    cluster: &mut Cluster,
    nginx: &Path,
) -> Result<()> {
    let texts = commit_texts(Program::Kv, cluster)?;
    let relay = Relay::start(cluster.nodes[0].http_port, Consistency::Linearizable)?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
    let config = format!(
        "server {{ listen {address}; location / {{ proxy_pass http://{}; }} }}",
        relay.address
    );
    let _nginx = start_nginx(&report.dir(), nginx, &config, address.port())?;

    // An election can make the calls repeat their queries, each in a request of its own.
    for _ in 0..=MAX_EXTRA_ROUNDS {
        let before = relay.counts().requests;
        check_answers(address, &texts, Value::String, |answer| answer)?;

        let requests = relay.counts().requests - before;
        if requests < QUERIES_PER_BURST {
            report.print_progress(&format!(
                "nginx has forwarded {CALL_COUNT} queries in {requests} requests"
            ));
            return Ok(());
        }
    }
    bail!("the queries need too many requests: {:?}", relay.counts())
}

/// Queries one node of the released program at the path `documents`.
pub(crate) fn query_released_server(report: &Report, documents: &Path) -> Result<()> {
    let mut cluster = Program::Documents.cluster(&report.dir().join("queries"), 1, &[])?;
    cluster.nodes[0].command_line[0] = documents.display().to_string();
    let cluster = cluster.start_ready()?;
    let texts = commit_texts(Program::Documents, &cluster)?;
    let relay = Relay::start(cluster.nodes[0].http_port, Consistency::Linearizable)?;

    let query = |id| json!({"Get": {"id": id}});
    check_answers(relay.address, &texts, query, |answer| &answer["document"])?;

    let counts = relay.counts();
    ensure!(
        counts.merged_answers > 0,
        "the released server has answered no merged query: {counts:?}"
    );
    report.print_progress(&format!(
        "the released server has answered {CALL_COUNT} concurrent queries in {} requests",
        counts.requests
    ));
    Ok(())
}

/// Stores a different text under each of the keys 1, 2 and so on. Together, the texts exceed the buffers of nginx.
fn commit_texts(program: Program, cluster: &Cluster) -> Result<Vec<String>> {
    let texts: Vec<_> = (1..=QUERIES_PER_BURST)
        .map(|key| format!("text {key}\n").repeat(100))
        .collect();
    program.commit(cluster, &texts)?;
    Ok(texts)
}

/// Queries all keys concurrently with a new client, and compares each answer with the text of its key.
fn check_answers(
    address: SocketAddr,
    texts: &[String],
    query_for_key: fn(String) -> Value,
    text_in_answer: fn(&Value) -> &Value,
) -> Result<()> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let config = ClientConfig::new([address])
        .timeout(TIMEOUT)
        .attempt_timeout(TIMEOUT);
    let client = Client::with_config(config)?;
    let queries: Vec<_> = (1..=texts.len())
        .map(|key| query_for_key(key.to_string()))
        .collect();

    for _ in 0..BURST_COUNT {
        let calls = queries.iter().map(|query| client.query(query));
        let answers = runtime.block_on(try_join_all(calls))?;

        for ((query, text), answer) in queries.iter().zip(texts).zip(answers) {
            let answer: Value = answer.value.parse()?;
            ensure!(
                text_in_answer(&answer) == text,
                "the query {query} has the wrong answer {answer}"
            );
        }
    }
    Ok(())
}
