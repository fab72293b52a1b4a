//! Tests the text output, the JSON output and the exit codes of the `raftctl` binary.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use crate::common::{run, told};
use processes::{Capture, Process, Signal, command};
use raft_core::{
    ClusterId, Entry, EntryKind, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta,
    SnapshotWrite, Term, membership::Configuration,
};
use raft_storage::{Batch, MetadataUpdate, OpenError, OpenedStore, StoreKind, open_folder, suite};
use serde_json::Value;
use tempfile::TempDir;
use test_support::wait_for;

const NODE: NodeId = NodeId(2);

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// A configuration with three members. Only node 3 has an address.
fn known() -> Configuration {
    let folder = |node: u64| (NodeId(node), Incarnation(u128::from(node)));
    let mut known = Configuration::of_folders([1, 2, 3].map(folder));
    if let Some(member) = known.about.get_mut(&NodeId(3)) {
        member.address = "10.0.0.3:7001".to_owned();
    }
    known
}

fn open(dir: &Path, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    open_folder(dir, node, StoreKind::default())
}

/// The stores that this build includes.
fn stores() -> impl Iterator<Item = StoreKind> {
    let other = Some(StoreKind::Segments).filter(|store| *store != StoreKind::default());
    other.into_iter().chain([StoreKind::default()])
}

fn member() -> TempDir {
    member_with(StoreKind::default())
}

/// The folder of a member of a cluster of three, with 120 entries in term 3.
fn member_with(kind: StoreKind) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_folder(dir.path(), Some(NODE), kind).unwrap().store;
    let record = MetadataUpdate {
        known: Some(known()),
        cluster: Some(ClusterId(0xabc)),
        cursors: [("printer".to_owned(), Some(LogIndex(9)))].into(),
        ..MetadataUpdate::default()
    };
    store.record(&record).unwrap();
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(3),
        voted_for: Some(NodeId(1)),
    };
    batch.push(Some(hard_state), None, [].into());
    store.write(&batch).unwrap();
    store.write(&suite::batch_of(3, 1..=120)).unwrap();
    store.close().unwrap();
    dir
}

fn compact(dir: &Path, last: LogId) {
    let mut store = open(dir, Some(NODE)).unwrap().store;
    let meta = SnapshotMeta {
        last,
        configuration: Configuration::of([NodeId(1), NODE, NodeId(3)]).into(),
    };
    let mut sink = store.snapshots().create(&meta).unwrap();
    sink.write(b"the whole state").unwrap();
    sink.finish().unwrap();
    let mut batch = Batch::new();
    batch.push_snapshot(SnapshotWrite {
        snapshot: meta,
        log_start: last,
        replaces_log: false,
    });
    store.write(&batch).unwrap();
    store.close().unwrap();
}

/// Runs raftctl with `--json`. Returns the exit code and the parsed JSON of each line.
fn json(args: &[&str]) -> (i32, Vec<Value>) {
    let (code, out, _) = told(&[&["--json"], args].concat());
    let lines = out.lines().map(|line| serde_json::from_str(line).unwrap());
    (code, lines.collect())
}

fn path(dir: &Path) -> &str {
    dir.to_str().unwrap()
}

#[test]
fn a_status_tells_people_and_scripts_the_same() {
    for kind in stores() {
        let dir = member_with(kind);
        let dir = path(dir.path());

        let (code, text, _) = told(&["log", "status", dir]);
        assert_eq!(code, 0, "{text}");
        for expected in [
            "node           2\n",
            "in use         no\n",
            "members        1 (incarnation 00000000000000000000000000000001)\n",
            "               3 (incarnation 00000000000000000000000000000003, at 10.0.0.3:7001)\n",
            "log            entries 1 to 120 (120 entries",
            "terms          term 3: 1 to 120",
            "cursors        \"printer\" at 9",
            "a vote for node 1, entries up to 120 (of term 3)",
            "a node can start on this folder",
        ] {
            assert!(text.contains(expected), "{expected}\nis not in\n{text}");
        }

        let (code, lines) = json(&["log", "status", dir]);
        let status = &lines[0];
        assert_eq!((code, lines.len()), (0, 1));
        assert_eq!(
            (status["opens"].as_bool(), status["node"].as_u64()),
            (Some(true), Some(2))
        );
        assert_eq!(status["content"]["log"]["entries"], 120);
        assert_eq!(status["content"]["cursors"]["printer"], 9);
        assert_eq!(status["mark"], status["database"]);
        assert_eq!(status["departed"], false);
        assert_eq!(status["store"], kind.to_string());
        assert!(text.contains(&format!("store          {kind}\n")), "{text}");

        let third = &status["content"]["members"]["3"];
        assert_eq!(
            (&third["votes"], &third["tls_name"]),
            (&true.into(), &Value::Null)
        );
        assert_eq!(third["address"], "10.0.0.3:7001");
    }
}

/// Runs raftctl after the shell command `limit`. Returns the exit code, and stdout followed by stderr.
fn limited(limit: &str, args: &[&str]) -> (i32, String) {
    let ended = run(limit, args);
    (ended.status.code().unwrap(), ended.stdout + &ended.stderr)
}

#[test]
#[cfg(feature = "rocksdb")]
fn too_few_open_files_are_not_said_to_be_the_folders_fault() {
    let dir = member();
    // Keep the folder open, as a running node does.
    let _node = open(dir.path(), Some(NODE)).unwrap();
    let temp = tempfile::tempdir().unwrap();
    let copy = temp.path().join("copy");
    let dir = path(dir.path());
    let copy = path(&copy);
    let status = ["log", "status", dir];
    // A soft limit has no effect, because raftctl raises it.
    let (code, text) = limited("ulimit -S -n 12", &status);
    assert_eq!(code, 0, "{text}");
    for args in [&status[..], &["backup", dir, copy]] {
        let (code, text) = limited("ulimit -n 20", args);
        assert_eq!(code, 1, "{text}");
        assert!(!text.contains("a node would not start"), "{text}");
        let remedy = text.split('`').nth(1).expect("what to do");
        assert!(remedy.starts_with("ulimit -n "), "{text}");
        let (code, text) = limited(remedy, args);
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
#[cfg(feature = "rocksdb")]
fn what_the_system_refuses_is_not_said_to_be_the_folders_fault() {
    let dir = member();
    let current = fs::read_to_string(dir.path().join("db/CURRENT")).unwrap();
    let list = dir.path().join("db").join(current.trim());
    fs::remove_file(&list).unwrap();
    fs::create_dir(&list).unwrap();
    let (code, text, _) = told(&["log", "status", path(dir.path())]);
    assert_eq!(code, 1);
    assert!(text.contains("this folder cannot be read: "), "{text}");
    assert!(!text.contains("a node would not start"), "{text}");
    let (_, lines) = json(&["log", "status", path(dir.path())]);
    assert_eq!(lines[0]["opens"], Value::Null);
}

/// A shell prefix for [`run`] that drops root's capabilities to bypass file permissions.
const BOUND_BY_PERMISSIONS: &str = r#"
if test "$(id -u)" = 0; then
    exec setpriv --bounding-set=-dac_override,-dac_read_search -- "$0" "$@"
fi"#;

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_folder_without_access_is_said_to_be_unreadable() {
    let dir = member();
    let temp = tempfile::tempdir().unwrap();
    let dir = path(dir.path());
    let copy = temp.path().join("copy");
    let commands = [
        vec!["log", "status", dir],
        vec!["log", "verify", dir],
        vec!["log", "entries", dir],
        vec!["members", dir],
        vec!["backup", dir, path(&copy)],
    ];
    set_mode(Path::new(dir), 0o000);
    let told = commands
        .each_ref()
        .map(|args| limited(BOUND_BY_PERMISSIONS, args));
    set_mode(Path::new(dir), 0o700);
    let words = format!(
        "raftctl: this folder cannot be read: cannot access {dir}: Permission denied (os error 13)\n"
    );
    for (args, told) in commands.iter().zip(told) {
        assert_eq!(told, (2, words.clone()), "{args:?}");
    }

    // One unreadable file causes a failure too. The message omits the advice that only applies to a node.
    let mark = Path::new(dir).join("mark");
    set_mode(&mark, 0o000);
    let (code, text) = limited(BOUND_BY_PERMISSIONS, &commands[2]);
    assert_eq!(code, 1, "{text}");
    let words = format!(
        "raftctl: this folder cannot be read: cannot open {}: Permission denied (os error 13)\n",
        mark.display()
    );
    assert_eq!(text, words);
    let (code, text) = limited(BOUND_BY_PERMISSIONS, &commands[3]);
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("this folder cannot be read"), "{text}");
    let (code, text) = limited(BOUND_BY_PERMISSIONS, &commands[1]);
    assert_eq!(code, 1, "{text}");
    assert_eq!(text.matches("Permission denied").count(), 1, "{text}");
    assert!(!text.contains("start the node"), "{text}");
}

#[test]
fn a_lock_without_access_leaves_open_whether_the_folder_is_in_use() {
    let dir = member();
    let lock = dir.path().join("lock");
    set_mode(&lock, 0o000);
    let dir = path(dir.path());
    let (code, text) = limited(BOUND_BY_PERMISSIONS, &["log", "status", dir]);
    assert_eq!(code, 0, "{text}");
    let reason = format!(
        "cannot open {}: Permission denied (os error 13)",
        lock.display()
    );
    let row = format!("in use         unknown: {reason}\n");
    assert!(text.contains(&row), "{text}");
    let last =
        "a node can start on this folder if its user can open the lock file, and no other process";
    assert!(text.contains(last), "{text}");
    let (_, text) = limited(BOUND_BY_PERMISSIONS, &["--json", "log", "status", dir]);
    let status: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(status["in_use"], true);
    assert_eq!(status["in_use_unknown"], reason);
}

#[test]
fn a_status_tells_who_is_not_a_member_yet_and_who_is_none_any_more() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path(), None).unwrap());
    let (code, text, _) = told(&["log", "status", path(dir.path())]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("node           not a member yet"), "{text}");
    let (_, lines) = json(&["log", "status", path(dir.path())]);
    assert_eq!(lines[0]["node"], Value::Null);
    assert_eq!(lines[0]["content"]["members"], Value::Null);

    let dir = member();
    let left = MetadataUpdate {
        known: Some(known().reduced_to([NodeId(1), NodeId(3)])),
        ..MetadataUpdate::default()
    };
    let mut store = open(dir.path(), None).unwrap().store;
    store.record(&left).unwrap();
    store.close().unwrap();
    let (code, text, _) = told(&["log", "status", path(dir.path())]);
    assert_eq!(code, 1, "{text}");
    let words =
        "a node would not start on this folder: node 2 has left its cluster, or was removed";
    assert!(text.contains(words), "{text}");
    let (code, lines) = json(&["log", "status", path(dir.path())]);
    assert_eq!((code, &lines[0]["departed"]), (1, &Value::from(true)));
    let (_, text, _) = told(&["members", path(dir.path())]);
    assert!(
        text.contains("it has left its cluster, or was removed"),
        "{text}"
    );
    let (code, _, error) = told(&["recover", path(dir.path()), "--voters", "2", "--yes"]);
    assert_eq!(code, 2);
    assert!(
        error.contains("has left its cluster, or was removed"),
        "{error}"
    );
}

#[test]
fn the_members_are_told_as_recorded_and_as_in_the_log() {
    let dir = member();
    let (code, text, _) = told(&["members", path(dir.path())]);
    assert_eq!(code, 0, "{text}");
    assert!(
        text.contains("in the log     no membership change"),
        "{text}"
    );
    let mut store = open(dir.path(), None).unwrap().store;
    let mut configuration = known().reduced_to([NODE, NodeId(3)]);
    configuration.learners.extend([4, 5].map(NodeId));
    configuration.joining.insert(NodeId(4));
    let data = configuration.encode();
    let entry = Entry::new(Term(3), LogIndex(121), EntryKind::Configuration, data);
    let mut batch = Batch::new();
    batch.push(None, None, [entry].into());
    store.write(&batch).unwrap();
    store.close().unwrap();
    let (code, text, _) = told(&["members", path(dir.path())]);
    assert_eq!(code, 0, "{text}");
    for expected in [
        "node           2\n",
        "recorded       1 (incarnation 00000000000000000000000000000001)\n",
        "in the log     2 (incarnation 00000000000000000000000000000002)\n",
        "               3 (incarnation 00000000000000000000000000000003, at 10.0.0.3:7001)\n",
        "               4 (a learner that is joining)\n",
        "               5 (a learner)\n",
        "since entry 121\n",
    ] {
        assert!(text.contains(expected), "{expected}\nis not in\n{text}");
    }
    let (code, lines) = json(&["members", path(dir.path())]);
    let told = &lines[0];
    assert_eq!((code, &told["departed"]), (0, &Value::from(false)));
    assert_eq!(told["recorded"].as_object().unwrap().len(), 3);
    assert_eq!(told["log"]["4"]["joins"], true);
    assert_eq!((&told["since"], &told["next_id"]), (&121.into(), &6.into()));

    let status = ["log", "status", path(dir.path())];
    let (_, text, _) = crate::common::told(&status);
    assert!(text.contains("\nmembers        2 (incarnation "), "{text}");
    assert!(text.contains(" 5 (a learner)\nlog "), "{text}");
    let (_, lines) = json(&status);
    assert_eq!(lines[0]["content"]["latest_members"], told["log"]);
}

#[test]
fn a_refused_folder_is_told_in_the_nodes_own_words() {
    for kind in stores() {
        let dir = member_with(kind);
        fs::remove_file(dir.path().join("mark")).unwrap();
        let refusal = open(dir.path(), Some(NODE)).unwrap_err().to_string();
        let (code, text, _) = told(&["log", "status", path(dir.path())]);
        assert_eq!(code, 1);
        assert!(
            text.contains(&format!("a node would not start on this folder: {refusal}")),
            "{text}"
        );
        let (code, lines) = json(&["log", "status", path(dir.path())]);
        assert_eq!((code, &lines[0]["refusal"]), (1, &Value::from(refusal)));
        let (code, lines) = json(&["log", "verify", path(dir.path())]);
        assert_eq!((code, &lines[0]["whole"]), (1, &Value::from(false)));
    }
}

#[test]
fn entries_are_listed_from_and_through() {
    for kind in stores() {
        let dir = member_with(kind);
        let dir = path(dir.path());

        let (code, text, _) = told(&["log", "entries", dir, "--from", "118", "--through", "119"]);
        let lines: Vec<_> = text
            .lines()
            .map(|l| l.split_whitespace().collect::<Vec<_>>())
            .collect();
        assert_eq!(code, 0);
        assert_eq!(
            lines[0],
            ["index", "term", "age", "time", "kind", "bytes", "data"]
        );
        assert_eq!(
            lines[1],
            [
                "118", "3", "-", "-", "command", "19", "entry", "118", "of", "term", "3"
            ]
        );
        assert_eq!(lines.len(), 3);

        let (_, lines) = json(&["log", "entries", dir, "--limit", "2", "--data"]);
        assert_eq!(lines.len(), 2);
        assert_eq!(lines[0]["preview"], "entry 1 of term 3");
        assert_eq!(lines[0]["data_hex"], "656e7472792031206f66207465726d2033");
    }
}

#[test]
fn a_range_without_entries_is_explained() {
    let dir = member();
    let dir = path(dir.path());
    let (code, text, error) = told(&["log", "entries", dir, "--from", "500"]);
    assert_eq!((code, &*text), (0, ""));
    let words = "raftctl: nothing to print: the log contains entries 1 to 120 (120 entries, ";
    assert!(error.starts_with(words), "{error}");
    let (code, text, error) = told(&["log", "entries", dir, "--from", "5", "--through", "2"]);
    assert_eq!((code, &*text), (2, ""));
    let words =
        "the range from entry 5 through entry 2 is empty: --through must not be lower than --from";
    assert_eq!(error, format!("raftctl: {words}\n"));
}

#[test]
fn the_first_entry_is_described_to_people_and_keeps_its_name_for_scripts() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path(), Some(NODE)).unwrap().store;
    // The encoding of `ClusterFormation`: version 1, cluster 0xabc, and node 2 with folder 7.
    let number = |number: u128| [&[0xc4_u8, 16][..], &number.to_be_bytes()].concat();
    let data = [&[0x93, 1][..], &number(0xabc), &[0x91, 0x92, 2], &number(7)].concat();
    let entry = Entry::new(Term(1), LogIndex(1), EntryKind::Birth, data.into());
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(1),
        voted_for: Some(NODE),
    };
    batch.push(Some(hard_state), None, [entry].into());
    store.write(&batch).unwrap();
    store.close().unwrap();

    let entries = ["log", "entries", path(dir.path())];
    let (code, text, _) = told(&entries);
    assert_eq!(code, 0, "{text}");
    let cluster = ClusterId(0xabc);
    let folder = Incarnation(7);
    let words = format!("forms cluster {cluster} with nodes 2 ({folder})\n");
    assert!(
        text.contains(" first entry ") && text.ends_with(&words),
        "{text}"
    );

    let (_, lines) = json(&entries);
    assert_eq!(lines[0]["kind"], "birth");
}

#[test]
fn a_verification_ends_with_0_with_1_or_with_2() {
    for kind in stores() {
        let dir = member_with(kind);
        compact(dir.path(), id(3, 100));
        let (code, text, _) = told(&["log", "verify", path(dir.path())]);
        assert_eq!(code, 0, "{text}");
        assert!(
            text.contains("1 snapshot chunks") && text.contains("no problem found"),
            "{text}"
        );

        let folder = fs::read_dir(dir.path().join("snapshots")).unwrap();
        let file = folder.last().unwrap().unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        let at = bytes.len() - 30;
        bytes[at] ^= 1;
        fs::write(&file, bytes).unwrap();

        let (code, text, _) = told(&["log", "verify", path(dir.path())]);
        assert_eq!(code, 1);
        let problem = format!(
            "problem: {}: chunk 0 of the snapshot: does not match its checksum",
            file.display()
        );
        assert!(
            text.contains(&problem) && text.contains("1 problem found"),
            "{text}"
        );

        let (code, lines) = json(&["log", "verify", path(dir.path())]);
        assert_eq!(code, 1);
        assert_eq!(lines[0]["problems"][0]["item"], "chunk 0 of the snapshot");

        let (code, _, error) = told(&["log", "verify", "/nowhere/at/all"]);
        assert_eq!(code, 2);
        assert!(
            error.contains("/nowhere/at/all is not a data folder: it does not exist"),
            "{error}"
        );
    }
}

#[test]
fn a_snapshot_goes_from_one_folder_to_another() {
    for kind in stores() {
        let from = member_with(kind);
        let to = member();
        let temp = tempfile::tempdir().unwrap();
        compact(from.path(), id(3, 100));
        let file = temp.path().join("snapshot");
        let export = ["snapshot", "export", path(from.path()), "--to", path(&file)];
        let (code, text, _) = told(&export);
        assert_eq!(code, 0, "{text}");
        assert!(
            text.contains("through entry 100 of term 3, 15 B of state"),
            "{text}"
        );
        let (code, _, error) = told(&export);
        assert_eq!(code, 2);
        assert!(
            error.contains("already exists") && error.contains("--force"),
            "{error}"
        );
        assert_eq!(told(&[&export[..], &["--force"]].concat()).0, 0);
        let (_, raw, _) = told(&[
            "snapshot",
            "export",
            path(from.path()),
            "--to",
            "-",
            "--raw",
        ]);
        assert_eq!(raw, "the whole state");

        let import = ["snapshot", "import", path(to.path()), path(&file)];
        let (code, text, _) = told(&import);
        assert_eq!(code, 2);
        assert!(
            text.contains("20 entries stay") && text.contains("add --yes"),
            "{text}"
        );
        let (_, lines) = json(&["log", "status", path(to.path())]);
        assert_eq!(lines[0]["snapshot"], Value::Null);
        let (code, lines) = json(&[&import[..], &["--yes"]].concat());
        assert_eq!((code, &lines[0]["done"]), (0, &Value::from(true)));
        assert_eq!(lines[0]["entries_kept"], 20);
        let (_, lines) = json(&["log", "status", path(to.path())]);
        assert_eq!(lines[0]["snapshot"]["last"]["index"], 100);
        assert_eq!(lines[0]["content"]["log"]["entries"], 20);
        let (code, _, error) = told(&[&import[..], &["--yes"]].concat());
        assert_eq!(code, 1);
        assert!(
            error.contains("only a newer one can be imported"),
            "{error}"
        );
    }
}

#[test]
fn a_file_that_is_no_snapshot_is_not_said_to_be_the_folders_fault() {
    let dir = member();
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("t.sh");
    let import = ["snapshot", "import", path(dir.path()), path(&file)];
    for (content, words) in [
        (
            "#!/bin/sh\n",
            "is not an exported snapshot: use a file that",
        ),
        (
            "raftsnap, and no more",
            "is damaged: the header or the end of the snapshot",
        ),
    ] {
        fs::write(&file, content).unwrap();
        let (code, _, error) = told(&import);
        assert_eq!(code, 1);
        let words = format!("raftctl: {} {words}", file.display());
        assert!(error.starts_with(&words), "{error}");
        assert!(!error.contains("join"), "{error}");
    }
}

#[test]
fn a_backup_says_what_it_is_for() {
    for kind in stores() {
        let dir = member_with(kind);
        let temp = tempfile::tempdir().unwrap();
        let to = temp.path().join("copy");
        let (code, text, _) = told(&["backup", path(dir.path()), path(&to)]);
        assert_eq!(code, 0, "{text}");
        assert!(
            text.contains("120 entries of node 2") && text.contains("Never start it"),
            "{text}"
        );
        let (code, _, error) = told(&["backup", path(dir.path()), path(&to)]);
        assert_eq!(code, 2);
        assert!(error.contains("not empty"), "{error}");
        let (_, lines) = json(&["log", "status", path(&to)]);
        assert_eq!(lines[0]["content"]["starts"], 0);
        assert_eq!(lines[0]["opens"], true);
        assert_eq!(lines[0]["backup"], true);
        let (code, text, _) = told(&["log", "status", path(&to)]);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains("is a backup: never start a node"), "{text}");
        assert!(!text.contains("can start"), "{text}");
    }
}

#[test]
fn missing_parents_are_created_but_not_in_a_data_folder() {
    let dir = member();
    let temp = tempfile::tempdir().unwrap();
    compact(dir.path(), id(3, 100));
    let from = path(dir.path());
    let mut commands = vec![
        vec!["backup", from],
        vec!["restore", from],
        vec!["snapshot", "export", from, "--to"],
    ];
    if cfg!(feature = "rocksdb") {
        commands.push(vec!["convert", "--yes", from]);
    }
    for command in commands {
        let run = |to: &Path| told(&[&command[..], &[path(to)]].concat());
        let (_, _, error) = run(&dir.path().join("new/to"));
        assert!(error.contains("inside"), "{error}");
        let up = Path::new("new/../..").join(dir.path().file_name().unwrap());
        assert_eq!(run(&temp.path().join(up).join("to")).0, 1);
        assert!(!dir.path().join("new").exists() && !dir.path().join("to").exists());
        let to = temp.path().join(command[0]).join("new/to");
        let (code, _, error) = run(&to);
        assert!(code == 0 && to.exists(), "{command:?}: {error}");
    }
}

#[test]
fn a_signal_leaves_no_unfinished_copy() {
    for signal in [Signal::INT, Signal::TERM] {
        let temp = tempfile::tempdir().unwrap();
        // Opening this pipe blocks, so the command never ends by itself.
        let pipe = temp.path().join("pipe");
        let to = temp.path().join("restored");
        assert!(command("mkfifo").arg(&pipe).status().unwrap().success());
        let mut restore = command(env!("CARGO_BIN_EXE_raftctl"));
        restore.arg("restore").args([pipe, to]);
        let restore = Process::start("raftctl", restore, Capture::in_memory().ok()).unwrap();
        let count = || fs::read_dir(temp.path()).unwrap().count();
        let limit = Duration::from_secs(60);
        wait_for(limit, || (count() == 2).then_some(())).unwrap();
        restore.signal(signal);
        assert_eq!((restore.wait(limit).unwrap().code(), count()), (Some(1), 1));
        assert!(restore.read_log().contains("interrupted"));
    }
}

#[test]
fn each_restore_of_a_backup_is_another_cluster_unless_several_nodes_remain() {
    for kind in stores() {
        let dir = member_with(kind);
        let temp = tempfile::tempdir().unwrap();
        let restore = |from: &Path, name: &str, voters: &str| {
            let copy = temp.path().join(name);
            assert_eq!(told(&["backup", path(from), path(&copy)]).0, 0);
            let recover = ["recover", path(&copy), "--voters", voters, "--yes"];
            let first = json(&recover).1;
            let repeated = json(&recover).1;
            assert_eq!(repeated[0]["done_before"], true);
            assert_eq!(repeated[0]["cluster"], first[0]["cluster"]);

            let (_, text, _) = told(&["log", "status", path(&copy)]);
            assert!(
                text.ends_with("a node can start on this folder\n"),
                "{text}"
            );

            let opened = open(&copy, Some(NODE)).unwrap();
            let cluster = opened.identity.cluster.unwrap();
            assert_eq!(first[0]["cluster"], cluster.to_string());
            cluster
        };

        let alone = restore(dir.path(), "a", "2");
        assert_ne!(restore(dir.path(), "b", "2"), alone);
        assert_ne!(restore(&temp.path().join("a"), "a2", "2"), alone);

        let several = restore(dir.path(), "c", "2,3");
        assert_eq!(restore(dir.path(), "d", "2,3"), several);
        assert_eq!(restore(&temp.path().join("c"), "c2", "2,3"), several);
    }
}

#[test]
fn a_restore_keeps_and_lists_the_cursors_only_on_request() {
    for (kind, before) in stores().flat_map(|kind| [(kind, &[][..]), (kind, &["--before", "50"])]) {
        let source = member_with(kind);
        let temp = tempfile::tempdir().unwrap();
        let restore = |name: &str, flags: &[&str]| {
            let dir = temp.path().join(name);
            let (code, text, error) =
                told(&[&["restore", path(source.path()), path(&dir)], before, flags].concat());
            assert_eq!(code, 0, "{error}");
            (text, open(&dir, Some(NODE)).unwrap().cursors)
        };

        let (text, cursors) = restore("kept", &["--keep-cursors"]);
        assert!(
            text.contains("- \"printer\" continues after entry 9\n"),
            "{text}"
        );
        assert!(text.contains("without --keep-cursors"), "{text}");
        assert_eq!(cursors, [("printer".to_owned(), LogIndex(9))].into());

        let (text, _) = restore("json", &["--json", "--keep-cursors"]);
        let summary: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(summary["cursors"], serde_json::json!({"printer": 9}));

        for (name, flags) in [("default", &[][..]), ("forgotten", &["--forget-cursors"])] {
            let (text, cursors) = restore(name, flags);
            assert!(!text.contains("printer"), "{text}");
            assert!(cursors.is_empty(), "{cursors:?}");
        }
    }
}

#[test]
fn commands_in_messagepack_are_shown_as_json_and_text_as_text() {
    let cases: [(&[u8], &str); 10] = [
        (
            b"\x81\xa3Put\x82\xa1k\xa1a\xa1b\xff",
            r#"{"Put":{"k":"a","b":-1}}"#,
        ),
        (b"\x93\x01\xa3ada\xa5gr\xc3\xbcn", r#"[1,"ada","grün"]"#),
        (b"\xa6\x1b\xc2\x9b\xe2\x80\xae", r#""\u001b\u009b\u202e""#),
        (
            b"\x93\xc0\xd4\x6e\x01\xc4\x01\xff",
            r#"[null,"Some(None)",[255]]"#,
        ),
        (b"\x81\x91\x01\x81\x02\xc3", r#"[[[1],{"2":true}]]"#),
        (b"\x07", "7"),
        (b"5", "5"),
        ("я".as_bytes(), "я"),
        (b"\x91\x01\x01", r"\x91\u{1}\u{1}"),
        (b"\xdd\xff\xff\xff\xff", r"\xdd\xff\xff\xff\xff"),
    ];
    let deep = [&[0x91; 100_000][..], &[1]].concat();
    let commands = cases.iter().map(|(data, _)| data.to_vec()).chain([deep]);
    let entry = |(index, data): (u64, Vec<u8>)| {
        Entry::new(Term(3), LogIndex(index), EntryKind::Command, data.into())
    };

    let dir = member();
    let mut store = open(dir.path(), None).unwrap().store;
    let mut batch = Batch::new();
    batch.push(None, None, (121..).zip(commands).map(entry).collect());
    store.write(&batch).unwrap();
    store.close().unwrap();

    let entries = ["log", "entries", path(dir.path()), "--from", "121"];
    let (code, text, _) = told(&entries);
    assert_eq!((code, text.lines().count()), (0, cases.len() + 2), "{text}");
    for (line, (_, expected)) in text.lines().skip(1).zip(cases) {
        assert_eq!(line.rsplit("  ").next(), Some(expected));
    }

    let (_, lines) = json(&entries);
    assert_eq!(lines[0]["command"]["Put"]["k"], "a");
    assert_eq!(lines[1]["preview"], r"\x93\u{1}\xa3ada\xa5grün");
    assert_eq!(lines[6].get("command"), None);
}

#[test]
fn a_recovery_says_its_price_and_waits_for_a_yes() {
    for kind in stores() {
        let dir = member_with(kind);
        let dir = path(dir.path());
        let (_, before) = json(&["log", "status", dir]);
        let (code, text, _) = told(&["recover", dir, "--voters", "2"]);
        assert_eq!(code, 2);
        for expected in [
            "1 of 3 voters remain (2)",
            "gone for good",
            "may become committed",
            "the lost nodes (1, 3) must never be started again",
            "recover the node with the highest rank",
            "Its log has the rank 3000000000120.",
            "the log ends at entry 120 of term 3, and there is no snapshot",
            "nothing was changed: to do it, add --yes",
        ] {
            assert!(text.contains(expected), "{expected}\nis not in\n{text}");
        }
        let (code, lines) = json(&["recover", dir, "--voters", "2"]);
        assert_eq!((code, &lines[0]["done"]), (2, &Value::from(false)));
        assert!(lines[0]["costs"].as_array().unwrap().len() >= 4);
        let (_, after) = json(&["log", "status", dir]);
        assert_eq!(before, after, "without a yes nothing changes");

        let (code, lines) = json(&["recover", dir, "--voters", "2", "--yes"]);
        assert_eq!((code, &lines[0]["done"]), (0, &Value::from(true)));
        let (_, status) = json(&["log", "status", dir]);
        assert_eq!(status[0]["content"]["cluster"], lines[0]["cluster"]);
        assert_eq!(
            status[0]["content"]["forced"]["voters"],
            Value::from(vec![2])
        );
        assert_eq!(status[0]["opens"], true);
        let (code, text, _) = told(&["recover", dir, "--voters", "2", "--yes"]);
        assert_eq!(code, 0);
        assert!(text.contains("nothing was changed"), "{text}");
    }
}

#[test]
fn a_recovery_takes_addresses_for_ids() {
    let dir = member();
    let (_, lines) = json(&["recover", path(dir.path()), "--voters", "2,10.0.0.3:7001"]);
    assert_eq!(lines[0]["voters"], serde_json::json!([2, 3]));
}

#[test]
fn wrong_questions_end_with_2_and_a_sentence() {
    let dir = member();
    let dir = path(dir.path());

    for (args, words) in [
        (
            vec!["recover", dir, "--voters", "2,7"],
            "node 7 is not a member",
        ),
        (
            vec!["recover", dir, "--voters", "1,3"],
            "is not one of the voters",
        ),
        (
            vec!["recover", dir, "--voters", "0"],
            "a node id is a number from 1",
        ),
        (
            vec!["recover", dir, "--voters", "2,10.0.0.4:7001"],
            "no member has the address 10.0.0.4:7001: the members are 1, 2, 3 at 10.0.0.3:7001",
        ),
        (vec!["recover", dir], "--voters"),
        (vec!["log", "status", "/nowhere"], "is not a data folder"),
        (vec!["log"], "Usage"),
    ] {
        let (code, _, error) = told(&args);
        assert_eq!(code, 2, "{args:?}: {error}");
        assert!(error.contains(words), "{args:?}: {error}");
    }

    let (_, lines) = json(&["log", "status", "/nowhere"]);
    assert!(lines[0]["error"].as_str().unwrap().contains("/nowhere"));
}

#[test]
fn a_running_nodes_folder_is_read_and_not_written() {
    for kind in stores() {
        let dir = member_with(kind);
        let store = open(dir.path(), Some(NODE)).unwrap().store;
        let (code, text, _) = told(&["log", "status", path(dir.path())]);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains("when it is no longer in use"), "{text}");
        let (_, lines) = json(&["log", "status", path(dir.path())]);
        assert_eq!(lines[0]["in_use"], true);
        let (code, _, error) = told(&["recover", path(dir.path()), "--voters", "2", "--yes"]);
        assert_eq!(code, 1);
        assert!(error.contains("in use"), "{error}");
        drop(store);
    }
}

#[test]
fn a_folder_is_converted_to_the_other_store_and_back() {
    let first = member_with(StoreKind::Segments);
    let temp = tempfile::tempdir().unwrap();
    compact(first.path(), id(3, 100));
    let second = temp.path().join("second");
    let third = temp.path().join("third");
    let first = path(first.path());
    let second = path(&second);
    let third = path(&third);
    let status = |dir| json(&["log", "status", dir]).1.remove(0);
    let entries = |dir| json(&["log", "entries", dir, "--data"]);
    let before = status(first);
    let logged = entries(first);
    if stores().count() == 1 {
        let (code, _, error) = told(&["convert", first, second, "--yes"]);
        assert!(code == 1 && error.contains("feature `rocksdb`"), "{error}");
        assert_eq!(status(first), before);
        return;
    }
    for (from, to, store) in [(first, second, "rocksdb"), (second, third, "segments")] {
        let (code, text, _) = told(&["convert", from, to]);
        assert!(
            code == 2 && text.contains(&format!(" to {store}:")),
            "{text}"
        );
        assert!(text.ends_with("add --yes\n") && !Path::new(to).exists());

        let convert = ["convert", from, to, "--yes"];
        let running = open(Path::new(from), None).unwrap();
        let (code, _, error) = told(&convert);
        assert!(code == 1 && error.contains("in use"), "{error}");
        drop(running);
        let before = status(from);
        let (code, lines) = json(&convert);
        assert_eq!((code, &lines[0]["store"]), (0, &store.into()));
        let after = status(to);
        assert_eq!(after["store"], store);
        for field in ["opens", "node", "incarnation", "content"] {
            assert_eq!(after[field], before[field]);
        }
        assert_eq!(entries(to), logged);
        assert_eq!(told(&["log", "verify", to]).0, 0);

        let refusal = open(Path::new(from), None).unwrap_err();
        assert!(matches!(refusal, OpenError::Converted { .. }), "{refusal}");
        assert_eq!(status(from)["opens"], false);
        let another = temp.path().join("another");
        let (code, _, error) = told(&["convert", from, path(&another), "--yes"]);
        assert!(code == 1 && error.contains("disabled"), "{error}");
    }
}

#[test]
fn a_repair_says_whether_its_copy_starts() {
    let [dir, other] = [0; 2].map(|_| member_with(StoreKind::Segments));
    let temp = tempfile::tempdir().unwrap();
    let [partial, whole] = ["partial", "whole"].map(|name| temp.path().join(name));
    let segment = dir.path().join("db/000000000001.segment");
    let [dir, other, partial, whole] = [dir.path(), other.path(), &partial, &whole].map(path);
    let entries = |dir| json(&["log", "entries", dir, "--data"]);
    let before = entries(dir);
    let (code, _, error) = told(&["repair", dir, whole]);
    assert!(code == 1 && error.contains("is intact"), "{error}");

    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|it| it == b"entry 70 ").unwrap();
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
    let (code, text, _) = told(&["repair", dir, partial]);
    let missing = "missing: the entries from 65 through 120\n";
    assert!(code == 1 && text.starts_with(missing), "{text}");
    assert!(text.contains("healthy majority"), "{text}");
    let refusal = open(Path::new(partial), None).unwrap_err();
    assert!(matches!(refusal, OpenError::IncompleteRepair { .. }));

    let (code, lines) = json(&["repair", dir, whole, "--from", partial, other]);
    assert_eq!((code, &lines[0]["complete"]), (0, &true.into()));
    let says = lines[0]["says"].as_str().unwrap();
    assert!(says.contains(&format!("Never start {dir} again")), "{says}");
    assert_eq!(entries(whole), before);
    open(Path::new(whole), Some(NODE)).unwrap();

    assert_eq!(told(&["recover", partial, "--voters", "2", "--yes"]).0, 0);
    let recovered = open(Path::new(partial), None).unwrap().recovered;
    assert_eq!(recovered.last, id(3, 64));
}

mod needs_mount {
    use super::*;

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_node_would_not_start_on_a_read_only_file_system() {
        let dir = member();
        let dir = path(dir.path());
        // Use a separate mount namespace, so that the mount disappears when raftctl exits.
        let mount = format!("mount --bind {dir} {dir} && mount -o remount,bind,ro {dir}");
        let mounted =
            format!(r#"exec unshare --mount sh -c '{mount} && exec "$0" "$@"' "$0" "$@""#);
        let (code, text) = limited(&mounted, &["log", "status", dir]);
        assert_eq!(code, 1, "{text}");
        let last = format!(
            "a node would not start on this folder: cannot open {dir}/lock: Read-only file system (os error 30); mount \
             this file system with write access"
        );
        assert!(text.contains(&last), "{text}");
        let (_, text) = limited(&mounted, &["--json", "log", "status", dir]);
        let status: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(status["opens"], false);
        assert_eq!(status["content"]["log"]["entries"], 120);
        let (code, text) = limited(&mounted, &["members", dir]);
        assert_eq!(code, 0, "{text}");
    }
}
