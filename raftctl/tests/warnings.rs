//! The handle, the metrics, HTTP and raftctl show the same warnings.

use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use raft_http::{Access, Api, HttpConfig};
use serde_json::Value;
use test_cluster::Cluster;
use test_support::{TIMEOUT, wait_for};

use crate::common::run;

const TOKEN: &str = "a-token-that-is-long-enough";

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Empty;

impl SimpleStateMachine for Empty {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {}
}

#[test]
fn all_views_agree_while_the_state_machine_is_blocked() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let places = Cluster::in_folders(1);
    let config = places.config(1).at_library_version(2);
    let raft = runtime.block_on(Raft::start_with(config, Empty)).unwrap();
    runtime.block_on(raft.apply::<Empty>(&())).unwrap();
    let [tokens, saved] = ["tokens", "set-aside/entry-1"].map(|it| places.data_dir(1).join(it));
    let write_tokens = || std::fs::write(&tokens, format!("read {TOKEN}")).unwrap();
    write_tokens();
    let http = HttpConfig::new("127.0.0.1:0").access(Access::new().token_file(&tokens));
    let server = runtime
        .block_on(raft_http::serve(http, &raft, Api::new()))
        .unwrap();
    let status = |flags: &[&str]| {
        let args = [&["--node", server.url(), "status"], flags].concat();
        run(&format!("export RAFTCTL_TOKEN={TOKEN}"), &args)
    };
    let views = || {
        let health = runtime.block_on(async { tokio::time::timeout(TIMEOUT, raft.health()).await });
        let handle: Vec<_> = health
            .unwrap()
            .unwrap()
            .warnings
            .iter()
            .map(|warning| warning.kind().to_owned())
            .collect();

        let metrics: Vec<_> = raft
            .metrics()
            .lines()
            .filter(|line| line.starts_with("raft_health_warning{") && line.ends_with(" 1"))
            .map(|line| line.split('"').nth(3).unwrap().to_owned())
            .collect();

        let report: Value = serde_json::from_str(&status(&["--json"]).stdout).unwrap();
        let [http, raftctl] = [&report["node"], &report].map(|report| {
            report["warning_details"]
                .as_array()
                .unwrap()
                .iter()
                .map(|detail| detail["kind"].as_str().unwrap().to_owned())
                .collect::<Vec<_>>()
        });

        [handle, metrics, http, raftctl].map(|mut kinds| {
            kinds.sort();
            kinds
        })
    };
    let expect = |kinds: &[&str]| {
        let agree = wait_for(TIMEOUT, || {
            views().iter().all(|it| it == kinds).then_some(())
        });
        assert!(agree.is_some(), "{:?}", views());
    };
    let codes =
        || ["now", "today", "wait"].map(|it| status(&["--fail-on", it]).status.code().unwrap());

    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let reader = raft.clone();
    runtime.spawn(async move { reader.read(move |_: &Empty| blocked.recv()).await });
    wait_for(TIMEOUT, || runtime.block_on(raft.health()).unwrap().why).unwrap();
    std::fs::create_dir_all(&saved).unwrap();
    std::fs::write(&tokens, "invalid").unwrap();
    expect(&["StateSetAside", "TokensNotReloaded", "UpgradeNotAllowed"]);
    assert!(
        status(&[])
            .stdout
            .contains("(TokensNotReloaded, urgency: today)")
    );

    drop(unblock);
    wait_for(TIMEOUT, || status(&[]).status.success().then_some(())).unwrap();
    assert_eq!(codes(), [0, 3, 3]);
    write_tokens();
    std::fs::remove_dir(&saved).unwrap();
    expect(&["UpgradeNotAllowed"]);
    assert_eq!(codes(), [0, 0, 3]);
    let urls = format!(
        "{},http://127.0.0.1:{}",
        server.url(),
        test_support::free_ports(1).unwrap()[0]
    );
    let ended = run(
        &format!("export RAFTCTL_TOKEN={TOKEN}"),
        &["--node", &urls, "status", "--fail-on=now"],
    );
    assert_eq!(ended.status.code(), Some(3), "{}", ended.stderr);
    runtime.block_on(raft.shutdown()).unwrap();
}
