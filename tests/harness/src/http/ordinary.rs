//! Ordinary clients and proxies against `kv`: connection pools, text, TLS 1.2 and a browser.
//!
//! Invariant: each check has its own nodes and folder, so that the checks can run at the same time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, command};
use test_support::free_ports;
use test_support::http::{call, get};

use super::cluster::Program;
use super::eventually;
use super::tools::{start_nginx, start_proxy};
use crate::report::{Report, create_empty_folder};

/// A name, the files that the check needs in the folder of the tools, and the check.
type Check = (
    &'static str,
    &'static [&'static str],
    fn(&Setup) -> Result<()>,
);

const PYTHON: &str = "clients/bin/python";
/// A program of `requests`' dependencies. `scripts/setup` installs that library after the other two.
const LIBRARIES: &str = "clients/bin/normalizer";
/// The name by which a check requires the browser. Unlike the other tools, the browser is not in the folder of the
/// tools.
const CHROMIUM: &str = "chromium";

/// These checks mostly wait.
const IDLE_CHECKS: [Check; 2] = [
    ("aiohttp", &[LIBRARIES], |setup| {
        setup.python_on_new_node("idle", &setup.idle.as_secs().to_string())
    }),
    ("nginx-keepalive", &["nginx"], reuse_connection_of_nginx),
];

const OTHER_CHECKS: [Check; 5] = [
    ("requests", &[LIBRARIES], |setup| {
        setup.python_on_new_node("text", "requests")
    }),
    ("httpx", &[LIBRARIES], |setup| {
        setup.python_on_new_node("text", "httpx")
    }),
    (
        "pool-after-503",
        &[LIBRARIES, "haproxy"],
        leave_node_after_503,
    ),
    ("nginx-tls-1.2", &["nginx"], connect_with_tls_1_2),
    (
        "other-origin",
        &[
            CHROMIUM,
            "node_modules/playwright-core",
            "node_modules/event-source-polyfill",
        ],
        call_from_other_origins,
    ),
];

pub(super) fn run(report: &mut Report, tools: &Path) -> Result<()> {
    // Common load balancers keep a connection for 60 s. The short form of the test only waits longer than the timeout
    // for headers.
    let idle = Duration::from_secs(report.full_or_quick(65, 12));
    let mut installed = |checks: &[Check]| {
        let mut checks = checks.to_vec();
        checks.retain(|(name, needs, _)| {
            let missing = needs.iter().find(|&&tool| match tool {
                CHROMIUM => find_chromium().is_none(),
                _ => !tools.join(tool).exists(),
            });
            if let Some(tool) = missing {
                report.record_skip(&format!("{name} needs {tool}: run scripts/setup http"));
            }
            missing.is_none()
        });
        checks
    };
    let mut groups: Vec<_> = installed(&IDLE_CHECKS)
        .into_iter()
        .map(|check| vec![check])
        .collect();
    groups.push(installed(&OTHER_CHECKS));

    let folder = report.dir();
    let fault_of = |(name, _, check): &Check| {
        let setup = Setup {
            tools,
            folder: folder.join(name),
            idle,
        };
        let result = create_empty_folder(&setup.folder).and_then(|()| check(&setup));
        result.err().map(|error| format!("{name}: {error:#}"))
    };
    thread::scope(|scope| {
        let threads: Vec<_> = groups
            .iter()
            .map(|group| scope.spawn(|| group.iter().filter_map(fault_of).collect::<Vec<_>>()))
            .collect();
        for thread in threads {
            for fault in thread.join().ok().context("a check panicked")? {
                report.record_fault(&fault);
            }
        }
        Ok(())
    })
}

/// Returns the Chromium that `CHROMIUM` names, or the one in `PATH`.
fn find_chromium() -> Option<PathBuf> {
    let named = env::var_os("CHROMIUM").filter(|path| !path.is_empty());
    named.map(PathBuf::from).or_else(|| {
        env::split_paths(&env::var_os("PATH")?)
            .flat_map(|folder| ["chromium", "chromium-browser"].map(|name| folder.join(name)))
            .find(|path| path.exists())
    })
}

/// What a check works with.
struct Setup<'a> {
    tools: &'a Path,
    folder: PathBuf,
    /// How long a pooled connection stays unused.
    idle: Duration,
}

impl Setup<'_> {
    /// Prepares a cluster of one node.
    fn node(&self, flags: &[&str]) -> Result<Cluster> {
        Program::Kv.cluster(&self.folder.join("kv"), 1, flags)
    }

    /// Runs a program in the check's folder, and expects success.
    fn run(&self, mut program: Command, arguments: &[&str]) -> Result<()> {
        let name = program.get_program().display().to_string();
        program.args(arguments).current_dir(&self.folder);
        program
            .env("NO_PROXY", "127.0.0.1")
            .env("no_proxy", "127.0.0.1");
        let output = processes::run(&name, program, Duration::from_secs(300))?;
        ensure!(
            output.status.success(),
            "{name} failed: {}{}",
            output.stdout,
            output.stderr
        );
        Ok(())
    }

    fn python(&self, arguments: &[&str]) -> Result<()> {
        fs::write(
            self.folder.join("libraries.py"),
            include_str!("libraries.py"),
        )?;
        let python = command(self.tools.join(PYTHON));
        self.run(python, &[&["libraries.py"], arguments].concat())
    }

    fn python_on_new_node(&self, check: &str, argument: &str) -> Result<()> {
        let cluster = self.node(&[])?.start_ready()?;
        self.python(&[check, &url(cluster.nodes[0].http_port), argument])
    }
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn propose(port: u16) -> Result<()> {
    let command = Program::Kv.command("key", "hello").to_string();
    call(port, "POST /v1/commands", &command).map(drop)
}

/// Returns the local addresses of the established connections to a port.
fn clients_of(port: u16) -> Result<BTreeSet<String>> {
    let client = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, "01", ..] if remote.ends_with(&format!(":{port:04X}")) => {
            Some(local.to_owned())
        }
        _ => None,
    };
    Ok(fs::read_to_string("/proc/net/tcp")?
        .lines()
        .filter_map(client)
        .collect())
}

fn reuse_connection_of_nginx(setup: &Setup) -> Result<()> {
    let cluster = setup.node(&[])?.start_ready()?;
    let port = free_ports(1)?[0];
    let node = cluster.nodes[0].http_port;
    let config = format!(
        "upstream kv {{ server 127.0.0.1:{node}; keepalive 4; keepalive_timeout 600s; }}
        server {{
            listen 127.0.0.1:{port};
            proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host;
            location / {{ proxy_pass http://kv; }}
        }}"
    );
    let _nginx = start_nginx(&setup.folder, &setup.tools.join("nginx"), &config, port)?;

    // The kernel's list can miss a connection while others open or close.
    let propose_and_list = || {
        propose(port)?;
        eventually("nginx to keep one connection", || {
            let clients = clients_of(node)?;
            ensure!(clients.len() == 1, "it has {clients:?}");
            Ok(clients)
        })
    };

    let first = propose_and_list()?;
    thread::sleep(setup.idle);
    ensure!(
        propose_and_list()? == first,
        "the node closed the idle connection"
    );
    Ok(())
}

/// Like a Kubernetes service, the proxy chooses a node for each connection, and does not look at the requests.
fn leave_node_after_503(setup: &Setup) -> Result<()> {
    let healthy = setup.node(&[])?.start_ready()?;
    let mut pair = Program::Kv.cluster(&setup.folder.join("pair"), 2, &[])?;
    pair[0].args(["--propose-timeout=500ms"]);
    let pair = pair.start_ready()?;
    pair.nodes[1].kill()?;
    let port = free_ports(1)?[0];
    let cut_off = pair.nodes[0].http_port;
    eventually("the node to have no leader", || {
        let node = call(cut_off, "GET /v1/node", "")?;
        ensure!(node["leader"].is_null(), "{node}");
        Ok(())
    })?;
    let config = format!(
        "global\n maxconn 100\nlisten service\n bind 127.0.0.1:{port}\n mode tcp\n balance roundrobin
         timeout connect 60s\n timeout client 60s\n timeout server 60s
         server cut_off 127.0.0.1:{cut_off}\n server healthy 127.0.0.1:{}\n",
        healthy.nodes[0].http_port
    );
    let haproxy = setup.tools.join("haproxy");
    let _haproxy = start_proxy(&setup.folder, &haproxy, &["-db", "-f"], &config, port)?;
    setup.python(&["leave", &url(port)])
}

fn connect_with_tls_1_2(setup: &Setup) -> Result<()> {
    for line in [
        "cert ca --out .",
        "cert node --ca . --id 1 --host 127.0.0.1 --out .",
    ] {
        let raftctl = command(test_support::programs_dir().join("raftctl"));
        let args: Vec<_> = line.split(' ').collect();
        setup.run(raftctl, &args)?;
    }

    let folder = setup.folder.display();
    let mut cluster = setup.node(&[
        &format!("--http-cert={folder}/node-1.pem"),
        &format!("--http-key={folder}/node-1.key"),
    ])?;

    let ports = free_ports(2)?;
    let node = cluster.nodes[0].http_port;
    let server = |port, version| {
        format!(
            "server {{
                listen 127.0.0.1:{port};
                proxy_ssl_protocols {version}; proxy_ssl_name node-1;
                proxy_ssl_verify on; proxy_ssl_trusted_certificate ca.pem;
                location / {{ proxy_pass https://127.0.0.1:{node}; }}
            }}"
        )
    };
    let config = server(ports[0], "TLSv1.3") + &server(ports[1], "TLSv1.2");
    let nginx = start_nginx(&setup.folder, &setup.tools.join("nginx"), &config, ports[0])?;

    cluster.nodes[0].start()?;
    eventually("the node, with TLS 1.3", || get(ports[0], "/readyz"))?;
    propose(ports[1]).with_context(|| nginx.error_with_log("fails with TLS 1.2"))
}

fn call_from_other_origins(setup: &Setup) -> Result<()> {
    let writer = "writer-Jd8sP3nVx6QbR1";
    let reader = "reader-Tz5mC9hWk2LfY7";
    let tokens = setup.folder.join("tokens");
    let origin = free_ports(1)?[0];
    test_support::write_private(&tokens, format!("read,write {writer}\nread {reader}\n"));
    let cluster = setup
        .node(&[
            &format!("--http-tokens={}", tokens.display()),
            &format!("--http-origin={}", url(origin)),
        ])?
        .start_ready()?;
    fs::write(
        setup.folder.join("page.mjs"),
        include_str!("other_origin.mjs"),
    )?;
    let mut node = command("node");
    node.arg("page.mjs")
        .arg(setup.tools)
        .arg(find_chromium().context("no Chromium")?);
    let ports = [cluster.nodes[0].http_port, origin].map(|port| port.to_string());
    setup.run(node, &[&ports[0], &ports[1], writer, reader])
}
