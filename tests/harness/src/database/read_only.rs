//! Nodes in containers with a read-only root and no `/tmp` run commands and queries for which SQLite needs temporary
//! files. Each node has its own mount namespace, in which only its data folder is writable.

use std::fs;

use anyhow::{Result, ensure};

use super::tables;
use crate::crash::mounts;
use crate::programs;
use crate::replicas::client::propose;
use crate::replicas::cluster::{Network, Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::program::Database;
use crate::replicas::protocol::{ProposalKey, Reply, Request};
use crate::report::Report;

/// The script that starts a replica with a read-only root. Its arguments are an empty folder for the new root, the data
/// folder, a folder with shared libraries to preload, and the replica's command line.
const LAUNCHER: &str = r#"
    set -eu
    root=$1 data=$2 libraries=$3 program=$4
    shift 4
    mount -t tmpfs root "$root"
    for folder in /usr /lib /lib64 /dev /proc; do
        if [ -d $folder ]; then mkdir "$root$folder"; mount --rbind -o ro $folder "$root$folder"; fi
    done
    mkdir "$root/data"
    mount --bind "$data" "$root/data"
    mkdir "$root/libraries"
    mount --bind -o ro "$libraries" "$root/libraries"
    preload=
    for name in $(ls "$libraries"); do preload="$preload /libraries/$name"; done
    touch "$root/harness"
    mount --bind -o ro "$program" "$root/harness"
    mount -o remount,bind,ro "$root"
    for argument; do
        shift
        if [ "$argument" = "$data" ]; then argument=/data; fi
        set -- "$@" "$argument"
    done
    unset TMPDIR SQLITE_TMPDIR
    exec chroot "$root" /usr/bin/env LD_PRELOAD="$preload" /harness "$@"
"#;

/// The number of rows, each of which has 1,000 bytes.
const ROWS: u64 = 3000;

pub(super) fn run(report: &mut Report) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(false) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let folder = report.dir().join("nodes");
    let replicas =
        Replicas::with_three_nodes(&folder, &["--database", "sqlite"], Network::Loopback)?;
    let root = folder.join("root");
    fs::create_dir(&root)?;
    let libraries = folder.join("libraries");
    fs::create_dir(&libraries)?;
    programs::copy_private_libraries(&programs::harness_path(), &libraries)?;
    for slot in replicas.ids().map(|id| replicas.replica(id)) {
        fs::create_dir(&slot.data_dir)?;
        let shell = [
            "unshare",
            "--mount",
            "--propagation=private",
            "sh",
            "-c",
            LAUNCHER,
            "launcher",
        ]
        .map(Into::into);
        let folders = [&root, &slot.data_dir, &libraries].map(Into::into);
        slot.set_launcher([&shell[..], &folders].concat());
    }
    let leader = replicas.replica(replicas.start_all()?);
    let seen_root = std::path::PathBuf::from(format!("/proc/{}/root", leader.pid()?));
    ensure!(
        !seen_root.join("tmp").exists() && fs::create_dir(seen_root.join("probe")).is_err(),
        "{leader} has a /tmp, or a writable root"
    );

    // An update needs a journal for its savepoint. Sorts and temporary tables use files once they exceed the cache.
    let value = "CAST(printf('%1000d', random()) AS BLOB)";
    let insert = format!(
        "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
        INSERT INTO items SELECT i, {value} FROM n"
    );
    for sql in [insert, format!("UPDATE items SET value = {value}")] {
        let changed = replicas.retry_request(&leader, &Request::Execute(sql))?;
        ensure!(
            changed == Reply::Value(ROWS),
            "a statement has changed {changed:?} rows"
        );
    }
    let migration = format!(
        "CREATE INDEX by_value ON items (value);
        CREATE TEMP TABLE sorted AS SELECT * FROM items ORDER BY random();
        UPDATE items SET value = {value} WHERE key IN (SELECT key FROM sorted)"
    );
    replicas.retry_request(&leader, &Request::Migrate(vec![migration]))?;
    let fill = Command::Fill {
        chunks: 1,
        seed: report.seed,
    };
    for _ in 0..2 {
        propose(&leader.link, &fill, ProposalKey::Node, WAIT_TIMEOUT)?;
    }
    let distinct = "SELECT printf('%d', count(DISTINCT substr(value, 2))) FROM items";
    tables::expect_on_all(&replicas, distinct, &(ROWS + 1).to_string())?;
    replicas.retry_request(&leader, &Request::Snapshot)?;
    tables::compare_and_stop(report, &replicas, Database::Sqlite)
}
