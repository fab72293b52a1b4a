//! Times `examples/raft_client.py`, with the script `python_jobs.py`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;
use processes::{Process, command};
use test_support::{free_address, write_private};

use super::table::Round;
use super::{Run, output_of};

const TOKEN: &str = "token-of-the-python-benchmark";

/// Runs the script, which prints seconds, and returns those.
fn run_script(arguments: &[&str]) -> Result<f64> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = command("python3");
    python.env("PYTHONPATH", package.join("../../examples"));
    python
        .arg("-B")
        .arg(package.join("src/jobs/python_jobs.py"));
    let output = output_of(python.args(arguments))?;
    Ok(str::from_utf8(&output)?.trim().parse()?)
}

/// Returns the seconds in which the client reads the first `count` commands of the node at `url`.
pub(super) fn time_follow(url: &str, count: u64) -> Result<f64> {
    run_script(&["follow", url, &count.to_string()])
}

/// Times commands that are sent one after another to a single node of `kv`, with and without TLS.
pub(super) fn measure(run: &mut Run) -> Result<()> {
    for scheme in ["http", "https"] {
        let folder = run.create_folder()?;
        let program = |name: &str, arguments: &str| -> Command {
            let mut program = command(run.programs.join(name));
            program.current_dir(&folder).args(arguments.split(' '));
            program
        };
        for kind in ["ca", "node --ca . --id 1 --host 127.0.0.1"] {
            output_of(&mut program("raftctl", &format!("cert {kind} --out .")))?;
        }
        write_private(folder.path().join("tokens"), format!("read,write {TOKEN}"));

        let http = free_address();
        let mut kv = program(
            "kv",
            "--data data --cluster-start lead --http-tokens tokens",
        );
        kv.args(["--at", &free_address(), "--http", &http]);
        kv.stdout(Stdio::null());
        if scheme == "https" {
            kv.args(["--http-cert", "node-1.pem", "--http-key", "node-1.key"]);
        }
        let _node = Process::logging_to(&folder.path().join("log"), "kv", kv)?;

        let url = format!("{scheme}://{http}");
        let ca = folder.path().join("ca.pem").display().to_string();
        // The first run waits until the node serves.
        run_script(&["client", &url, &ca, TOKEN])?;
        for _ in 0..run.rounds {
            let round = Round::without_baseline(
                run_script(&["client", &url, &ca, TOKEN])?,
                run_script(&["connection", &url, &ca, TOKEN])?,
            );
            let job = format!("2,000 commands from the Python client, with {scheme}");
            run.table.add(job, "one kept connection", round);
        }
    }
    Ok(())
}
