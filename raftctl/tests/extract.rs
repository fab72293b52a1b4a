//! `raftctl extract`, and the snapshots in the backups of running nodes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use crate::common::told;
use raft_actor::{
    ApplyError, Consistency, EntryContext, Fatal, FingerprintWriter, Raft, SnapshotCheck,
    SnapshotWriter, StateMachine,
};
use serde_json::Value;
use test_cluster::Cluster;
use tokio::sync::Semaphore;

/// Appends each command to a text, which is also the snapshot.
#[derive(Default)]
struct Text {
    text: String,
    controls: Arc<Controls>,
}

struct Controls {
    /// Gets a permit whenever a snapshot begins.
    snapshots: Semaphore,
    /// Writing a snapshot waits for this lock, and fails if the value is true.
    writing: tokio::sync::Mutex<bool>,
    /// Applying a command takes a value from this channel, if the channel is set.
    applying: Mutex<Option<std::sync::mpsc::Receiver<()>>>,
}

impl Default for Controls {
    fn default() -> Self {
        Self {
            snapshots: Semaphore::new(0),
            writing: false.into(),
            applying: None.into(),
        }
    }
}

impl StateMachine for Text {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, more: String) -> Result<(), ApplyError> {
        let blocker = self.controls.applying.lock().unwrap().take();
        blocker.map(|it| it.recv());
        self.text += &more;
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let text = self.text.clone();
        let controls = Arc::clone(&self.controls);
        controls.snapshots.add_permits(1);
        Box::new(move |to| {
            let fails = controls.writing.blocking_lock();
            if *fails {
                Err(io::Error::other("as the test wants it"))
            } else {
                to.write_all(text.as_bytes())
            }
        })
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.text = io::read_to_string(from)?;
        Ok(())
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::none()
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// A node whose state is a text, and a folder for its backups.
struct Source {
    raft: Raft,
    controls: Arc<Controls>,
    cluster: Cluster,
    temp: tempfile::TempDir,
}

impl Source {
    async fn start() -> Self {
        let cluster = Cluster::in_folders(1);
        let machine = Text::default();
        Self {
            controls: Arc::clone(&machine.controls),
            raft: cluster.handle_with(1, machine).await,
            cluster,
            temp: tempfile::tempdir().unwrap(),
        }
    }

    async fn append(&self, text: &str) {
        self.raft.apply::<Text>(&text.to_owned()).await.unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    async fn backup(&self, name: &str, consistency: Consistency) -> PathBuf {
        let backup = self.raft.open_backup(consistency).await.unwrap();
        backup
            .write_to(fs::File::create(self.path(name)).unwrap())
            .unwrap();
        self.path(name)
    }
}

fn arg(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns the extracted text, the JSON output and the standard error.
#[track_caller]
fn extract(source: &Path) -> (String, Value, String) {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("new/state");
    let (code, json, error) = told(&["--json", "extract", arg(source), arg(&file)]);
    assert_eq!(code, 0, "{error}");
    assert_eq!(fs::read_dir(temp.path().join("new")).unwrap().count(), 1);
    let json = serde_json::from_str(&json).unwrap();
    (fs::read_to_string(file).unwrap(), json, error)
}

#[track_caller]
fn assert_refused(source: &Path, why: &str) {
    let temp = tempfile::tempdir().unwrap();
    let (code, _, error) = told(&["extract", arg(source), arg(&temp.path().join("state"))]);
    assert!(code == 1 && error.contains(why), "{code}: {error}");
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn every_kind_of_source_gives_the_same_bytes() {
    let node = Source::start().await;
    let state = "0123456789".repeat(60_000);
    let dir = node.cluster.data_dir(1);
    node.append(&state).await;
    assert_refused(&dir, "has no snapshot. To get one, start the node");
    let last = node.raft.take_snapshot().await.unwrap();
    let backup = node.backup("backup", Consistency::Linearizable).await;
    node.append("later").await;
    node.raft.shutdown().await.unwrap();

    let [folder, export, raw] = ["folder", "export", "raw"].map(|name| node.path(name));
    told(&["backup", arg(&backup), arg(&folder)]);
    told(&["snapshot", "export", arg(&dir), "--to", arg(&export)]);
    let (_, _, hint) = told(&["snapshot", "export", arg(&dir), "--raw", "--to", arg(&raw)]);
    assert!(hint.contains("`raftctl extract`"), "{hint}");
    let stored = fs::read_dir(dir.join("snapshots"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    for source in [&backup, &folder, &export, &raw, &stored, &dir] {
        let (text, json, error) = extract(source);
        assert!(text == state, "{source:?}");
        assert_eq!(json["last"]["index"], last.index.0);
        assert_eq!(json["later_commands"], u64::from(*source == dir));
        assert_eq!(error.contains("lacks later commands"), *source == dir);
        assert_eq!(error.contains("has no checksums"), *source == raw);
    }

    let (code, _, error) = told(&["extract", arg(&backup), arg(&raw)]);
    assert!(
        code == 2 && error.ends_with("use another file name\n"),
        "{error}"
    );
    let (code, _, error) = told(&["extract", arg(&backup), arg(&dir.join("new"))]);
    assert!(
        code == 1 && error.contains("inside a data folder"),
        "{error}"
    );
    for file in [&backup, &export, &stored] {
        let mut bytes = fs::read(file).unwrap();
        let at = bytes.len() - 1000;
        bytes[at] ^= 1;
        fs::write(file, bytes).unwrap();
        assert_refused(file, "checksum");
    }
    assert_refused(&dir, "checksum");
    for other in ["", &state] {
        fs::write(&raw, other).unwrap();
        assert_refused(&raw, "is not a backup, a snapshot or an export");
    }
    // The header of a checkpoint has a 2 in its second byte.
    told(&[
        "snapshot",
        "export",
        arg(&folder),
        "--raw",
        "--force",
        "--to",
        arg(&raw),
    ]);
    let mut checkpoint = fs::read(&raw).unwrap();
    checkpoint[1] = 2;
    fs::write(&raw, checkpoint).unwrap();
    assert_refused(&raw, "has only a checkpoint");
}

#[tokio::test]
async fn nothing_is_extracted_beside_the_wal_of_another_database() {
    let node = Source::start().await;
    node.append("new").await;
    let backup = node.backup("backup", Consistency::Linearizable).await;
    fs::write(node.path("app.db-wal"), "old").unwrap();
    let (code, _, error) = told(&["extract", arg(&backup), arg(&node.path("app.db"))]);
    assert!(code == 2 && error.contains("app.db-wal"), "{code}: {error}");
    assert!(!node.path("app.db").exists());
}

#[tokio::test]
async fn the_error_for_a_file_of_another_kind_names_the_right_command() {
    let node = Source::start().await;
    node.append("a").await;
    let backup = node.backup("backup", Consistency::Linearizable).await;
    node.raft.shutdown().await.unwrap();
    let dir = node.cluster.data_dir(1);
    let [export, sqlite, other, cut, to] =
        ["export", "sqlite", "other", "cut", "to"].map(|name| node.path(name));
    told(&["snapshot", "export", arg(&dir), "--to", arg(&export)]);
    fs::write(&sqlite, "SQLite format 3\0").unwrap();
    fs::write(&other, "some other text").unwrap();
    fs::write(&cut, &fs::read(&backup).unwrap()[..40]).unwrap();

    let assert_advice = |args: &[&str], advice: &str| {
        let (code, _, error) = told(args);
        assert!(code != 0 && error.contains(advice), "{args:?}: {error}");
        assert!(!to.exists(), "{args:?}");
    };
    for (file, advice) in [
        (&export, "`raftctl extract FILE STATE`"),
        (&sqlite, "--first-state FILE"),
        (&other, "`raftctl --node URL backup FILE`"),
        (&cut, "Download or copy it again"),
    ] {
        assert_advice(&["restore", arg(file), arg(&to)], advice);
    }
    for (file, advice) in [
        (&backup, "`raftctl restore FILE DIR`"),
        (&sqlite, "--first-state FILE"),
    ] {
        assert_advice(&["snapshot", "import", arg(&dir), arg(file)], advice);
        assert_advice(&["log", "status", arg(file)], advice);
    }
    assert_refused(&sqlite, "needs no extraction");
}

#[tokio::test]
async fn a_program_without_a_state_machine_has_only_its_log() {
    let cluster = Cluster::in_folders(1).run().await;
    let raft = cluster.raft(1);
    let dir = cluster.data_dir(1);
    raft.propose("hello").await.unwrap();
    raft.open_backup(Consistency::Linearizable).await.unwrap();
    assert_refused(&dir, "has no snapshot");
    raft.take_snapshot().await.unwrap();
    assert_refused(&dir, "without a state machine, so its data is the log");
}

#[tokio::test]
async fn a_backup_has_a_snapshot_with_all_acknowledged_commands() {
    let node = Source::start().await;
    node.append("a").await;
    assert_eq!(
        extract(&node.backup("1", Consistency::Linearizable).await).0,
        "a"
    );
    node.append("b").await;
    assert_eq!(extract(&node.backup("2", Consistency::Stale).await).0, "ab");
    node.backup("3", Consistency::Linearizable).await;
    assert_eq!(node.controls.snapshots.forget_permits(9), 2);

    // The snapshot that is being written lacks "d".
    node.append("c").await;
    let writing = node.controls.writing.lock().await;
    let backup = async {
        node.controls.snapshots.acquire().await.unwrap().forget();
        node.append("d").await;
        let release = async {
            // After this pause, the request has reached the node.
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            drop(writing);
        };
        tokio::join!(node.backup("4", Consistency::Linearizable), release).0
    };
    let (taken, backup) = tokio::join!(node.raft.take_snapshot(), backup);
    taken.unwrap();
    assert_eq!(extract(&backup).0, "abcd");
    node.raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_backup_has_the_log_if_the_state_machine_fails_to_take_a_snapshot() {
    let node = Source::start().await;
    node.append("a").await;
    node.raft.take_snapshot().await.unwrap();
    node.append("b").await;
    *node.controls.writing.lock().await = true;
    let (text, json, _) = extract(&node.backup("1", Consistency::Linearizable).await);
    assert_eq!((&*text, &json["later_commands"]), ("a", &1.into()));

    let (unblock, blocker) = std::sync::mpsc::channel();
    *node.controls.applying.lock().unwrap() = Some(blocker);
    let backup = async {
        for _ in 0..6000 {
            if node.controls.applying.lock().unwrap().is_none() {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        let backup = node.backup("2", Consistency::Stale);
        let backup = tokio::time::timeout(std::time::Duration::from_secs(60), backup).await;
        drop(unblock);
        backup.unwrap()
    };
    let command = "c".to_owned();
    let (_, backup) = tokio::join!(node.raft.apply::<Text>(&command), backup);
    assert_eq!(extract(&backup).1["later_commands"], 2);
    node.raft.shutdown().await.unwrap();
}
