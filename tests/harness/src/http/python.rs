//! Runs the scripts that use the Python client, `examples/raft_client.py`.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use processes::command;

use super::TIMEOUT;
use super::cluster::Program;
use crate::report::{Report, create_empty_folder};

const TOKEN: &str = "token-of-the-python-checks";

/// Returns a command that runs a script of this folder.
pub(super) fn script(name: &str) -> Command {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = command("python3");
    python
        .env("PYTHONPATH", package.join("../../examples"))
        .arg("-B")
        .arg(package.join("src/http").join(name));
    python
}

/// Runs `python_checks.py` against a node with https and a token.
pub(super) fn check_client(report: &mut Report) -> Result<()> {
    let folder = report.dir().join("python-checks");
    create_empty_folder(&folder)?;
    for arguments in ["ca", "node --ca . --id 1 --host 127.0.0.1"] {
        let mut raftctl = command(test_support::programs_dir().join("raftctl"));
        raftctl.current_dir(&folder).arg("cert");
        raftctl.args(arguments.split(' ')).args(["--out", "."]);
        let ended = processes::run("raftctl", raftctl, TIMEOUT)?;
        ensure!(ended.status.success(), "raftctl cert: {ended:?}");
    }
    test_support::write_private(folder.join("tokens"), format!("read,write {TOKEN}\n"));
    let mut cluster = Program::Kv.cluster(&folder.join("cluster"), 1, &[])?;
    let node = &mut cluster.nodes[0];
    for (flag, file) in [
        ("cert", "node-1.pem"),
        ("key", "node-1.key"),
        ("tokens", "tokens"),
    ] {
        let flag = format!("--http-{flag}={}", folder.join(file).display());
        node.command_line.push(flag);
    }
    node.start()?;

    let mut checks = script("python_checks.py");
    checks.arg(node.http_port.to_string());
    checks.arg(folder.join("ca.pem")).arg(TOKEN);
    let ended = processes::run("python_checks.py", checks, 5 * TIMEOUT)?;
    report.add_fault_count("python_checks", 0);
    if !ended.status.success() {
        report.record_fault_of_kind("python_checks", &ended.stderr, None);
    }
    Ok(())
}
