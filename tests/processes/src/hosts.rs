//! Hosts on a private network: network namespaces on a bridge, each of which can be cut off from the others.
//!
//! This process, which must run as root, is also on the bridge and is never cut off, so it can reach an isolated host.
//! The network is removed on drop. The next run removes whatever a killed run left behind.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::{process_exists, require_linux};

/// The prefix of all interface and namespace names. In each name, the id of the creating process follows the prefix.
const NETWORK_NAME_PREFIX: &str = "rwire";

/// Selects which packets between a host and the other hosts are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropDirection {
    /// Drops the packets that the host sends and those that it receives.
    Both,
    /// Drops only the packets that the host sends.
    Outgoing,
}

/// Network namespaces on a bridge, numbered from 1. They are removed on drop.
#[derive(Debug)]
pub struct Hosts {
    host_count: u8,
    /// The second and third byte of the network's addresses.
    subnet_octets: (u8, u8),
}

impl Hosts {
    /// Creates `count` hosts. This needs Linux, root, `ip` and `nft`.
    pub fn new(count: u8) -> Result<Self> {
        require_linux("a private network", "network namespaces")?;
        remove_stale_networks();

        let pid = std::process::id();
        // The subnet depends on the process id, so that concurrent runs use different addresses.
        let net = (200 + (pid >> 8 & 31) as u8, (pid & 255) as u8);
        let hosts = Self {
            host_count: count,
            subnet_octets: net,
        };

        let bridge = bridge_name();
        run_ip(&["link", "add", &bridge, "type", "bridge"])?;
        let own = format!("{}/24", hosts.address(0));
        run_ip(&["addr", "add", &own, "dev", &bridge])?;
        run_ip(&["link", "set", &bridge, "up"])?;

        for host in 1..=count {
            let name = namespace_name(host);
            let near = format!("{NETWORK_NAME_PREFIX}{pid}v{host}");
            let address = format!("{}/24", hosts.address(host));
            run_ip(&["netns", "add", &name])?;
            let far = ["peer", "name", "eth0", "netns", &name];
            run_ip(&[&["link", "add", &near, "type", "veth"], &far[..]].concat())?;
            run_ip(&["link", "set", &near, "master", &bridge, "up"])?;
            run_ip(&["-n", &name, "addr", "add", &address, "dev", "eth0"])?;
            run_ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            run_ip(&["-n", &name, "link", "set", "lo", "up"])?;
            // Fail early if nftables is not available.
            hosts.apply_firewall_rules(host, "table inet silence {}\ndelete table inet silence")?;
        }
        Ok(hosts)
    }

    /// Returns the arguments for `ip` that run a program on `host`.
    #[must_use]
    pub fn netns_exec_args(host: u8) -> [String; 3] {
        ["netns".to_owned(), "exec".to_owned(), namespace_name(host)]
    }

    /// Partitions a host from the others by dropping its packets.
    pub fn isolate(&self, host: u8, silence: DropDirection) -> Result<()> {
        let others: Vec<_> = (1..=self.host_count)
            .filter(|other| *other != host)
            .map(|other| self.address(other).to_string())
            .collect();
        let others = others.join(", ");
        let mut rules = format!(
            "table inet silence {{\n chain out {{\n  type filter hook output priority 0;\n  ip daddr {{ {others} }} drop\n }}\n"
        );
        if silence == DropDirection::Both {
            rules += &format!(
                " chain in {{\n  type filter hook input priority 0;\n  ip saddr {{ {others} }} drop\n }}\n"
            );
        }
        self.apply_firewall_rules(host, &(rules + "}\n"))
    }

    /// Reconnects a host to the others.
    pub fn reconnect(&self, host: u8) -> Result<()> {
        self.apply_firewall_rules(host, "delete table inet silence")
    }

    /// Replaces the address of a host, or only removes it. [`isolate`](Self::isolate) knows only the first addresses.
    pub fn set_address(&self, host: u8, address: Option<Ipv4Addr>) -> Result<()> {
        let name = namespace_name(host);
        run_ip(&["-n", &name, "-4", "addr", "flush", "dev", "eth0"])?;
        address.map_or(Ok(()), |address| {
            run_ip(&[
                "-n",
                &name,
                "addr",
                "add",
                &format!("{address}/24"),
                "dev",
                "eth0",
            ])
        })
    }

    /// Returns the address of a host. Host 0 is this process.
    #[must_use]
    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet_octets.0, self.subnet_octets.1, host + 1)
    }

    fn apply_firewall_rules(&self, host: u8, rules: &str) -> Result<()> {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &namespace_name(host), "nft", "-f", "-"]);
        run_with_input(command, rules)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        remove_network(&format!("{NETWORK_NAME_PREFIX}{}", std::process::id()));
    }
}

fn bridge_name() -> String {
    format!("{NETWORK_NAME_PREFIX}{}b", std::process::id())
}

fn namespace_name(host: u8) -> String {
    format!("{NETWORK_NAME_PREFIX}{}n{host}", std::process::id())
}

/// Removes the networks of processes that no longer exist.
fn remove_stale_networks() {
    let names = fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let Some(pid) = name
            .strip_prefix(NETWORK_NAME_PREFIX)
            .and_then(|rest| rest.strip_suffix('b'))
        else {
            continue;
        };
        if !pid.parse().is_ok_and(process_exists) {
            remove_network(&format!("{NETWORK_NAME_PREFIX}{pid}"));
        }
    }
}

/// Removes whatever exists of one run's network. Deleting a namespace also deletes its veth pair.
fn remove_network(run_name: &str) {
    for host in 1..=9 {
        let _ = run_ip(&["netns", "del", &format!("{run_name}n{host}")]);
    }
    let _ = run_ip(&["link", "del", &format!("{run_name}b")]);
}

fn run_ip(args: &[&str]) -> Result<()> {
    let mut command = Command::new("ip");
    command.args(args);
    run_with_input(command, "")
}

fn run_with_input(mut command: Command, input: &str) -> Result<()> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let what = format!("{command:?}");
    let mut child = command.spawn().with_context(|| format!("run {what}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the write fails, the command reports the incomplete input itself.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child
        .wait_with_output()
        .with_context(|| format!("run {what}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{what}: {}", stderr.trim());
    Ok(())
}
