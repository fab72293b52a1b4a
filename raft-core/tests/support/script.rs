//! The language of the golden scripts, which `tests/scripts/README.md` describes.

use bytes::Bytes;
use raft_core::membership::{Change, Configuration, Member, MemberChange};
use raft_core::{Config, HardState, Incarnation, Input, LogIndex, NodeId, ReadId, Term};

use super::cluster::{Cluster, LinkFilter};

/// Runs a script, and returns it with its current output.
///
/// # Errors
/// If a command is invalid. The error includes the line number.
pub(crate) fn run_script(script: &str) -> Result<String, String> {
    let mut cluster = Cluster::default();
    let mut text = String::new();

    for (line, number) in script.lines().zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            text += &format!("{line}\n");
            continue;
        }
        let Some(command) = line.strip_prefix('>') else {
            continue; // Output, which is generated again.
        };

        text += &format!("{line}\n");
        let quiet = command
            .trim()
            .strip_prefix('(')
            .and_then(|c| c.strip_suffix(')'));
        run_command(&mut cluster, quiet.unwrap_or(command))
            .map_err(|error| format!("line {number}, {line:?}: {error}"))?;

        let lines = cluster.take_lines();
        if quiet.is_some() {
            continue;
        }
        if lines.is_empty() {
            text += "nothing\n";
        }
        for line in lines {
            text += &format!("{line}\n");
        }
    }

    Ok(text)
}

fn run_command(cluster: &mut Cluster, command: &str) -> Result<(), String> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let mut words = Words(&words);

    match words.next("a command")? {
        "nodes" => {
            let n = words.next_number("how many nodes")?;
            let all = Configuration::of((1..=n).map(NodeId));
            for id in (1..=n).map(NodeId) {
                cluster.add_node(parse_config(id, all.clone(), words.0)?)?;
            }
            return Ok(());
        }
        "node" => {
            let id = NodeId(words.next_number("a node")?);
            cluster.add_node(parse_config(id, Configuration::default(), words.0)?)?;
            return Ok(());
        }
        "disk" => return run_disk_command(cluster, words),
        "campaign" => cluster.step(words.next_node(cluster)?, Input::Campaign),
        "propose" => {
            let id = words.next_node(cluster)?;
            let commands = words.rest().iter().map(|w| Bytes::from((*w).to_owned()));
            cluster.step(id, Input::Propose(commands.collect()));
        }
        "tick" => {
            let ids = words.parse_nodes(cluster)?;
            for _ in 0..words.optional_number()?.unwrap_or(1) {
                for id in &ids {
                    cluster.step(*id, Input::Tick);
                }
            }
        }
        "run" => {
            for _ in 0..words.next_number("how many ticks")? {
                for id in cluster.running_nodes() {
                    cluster.step(id, Input::Tick);
                }
                cluster.run_until_idle()?;
            }
        }
        "persist" => {
            let ids = words.parse_nodes(cluster)?;
            let count = words.count_or_all()?;
            for id in ids {
                cluster.persist(id, count);
            }
        }
        "read" => cluster.answer_reads(words.next_node(cluster)?),
        "deliver" => {
            let newest_first = words.0.last() == Some(&"newest-first");
            if newest_first {
                words.0 = &words.0[..words.0.len() - 1];
            }
            let link = words.parse_link(cluster)?;
            cluster.deliver(link, words.count_or_all()?, newest_first);
        }
        "drop" => {
            let link = words.parse_link(cluster)?;
            cluster.drop_messages(link, words.count_or_all()?);
        }
        "duplicate" => cluster.duplicate_messages(words.parse_link(cluster)?),
        "change" => {
            let id = words.next_node(cluster)?;
            let change = parse_change(words.rest())?;
            cluster.step(id, Input::ChangeMembership(change));
        }
        "transfer" => {
            let id = words.next_node(cluster)?;
            let to = words.optional_number()?.map(NodeId);
            cluster.step(id, Input::TransferLeadership { to });
        }
        "readindex" => {
            let id = words.next_node(cluster)?;
            let read = ReadId(words.next_number("the name of a read")?);
            cluster.step(id, Input::ReadIndex(read));
        }
        "snapshot" => {
            let id = words.next_node(cluster)?;
            cluster.take_snapshot(id, words.optional_number()?.map(LogIndex));
        }
        "file" => {
            let id = words.next_node(cluster)?;
            let arrived = match words.rest() {
                [] => true,
                ["broken"] => false,
                other => {
                    return Err(format!(
                        "{:?} is neither nothing nor broken",
                        other.join(" ")
                    ));
                }
            };
            cluster.end_transfer(id, arrived);
        }
        "pause" => {
            let id = words.next_node(cluster)?;
            let ticks = words.next_number("how many ticks")?;
            cluster.step(id, Input::Paused { ticks });
        }
        "gone" => {
            let id = words.next_node(cluster)?;
            let peer = words.next_node(cluster)?;
            cluster.step(id, Input::PeerGone(peer));
        }
        "forgot" => {
            let id = words.next_node(cluster)?;
            let peer = words.next_node(cluster)?;
            cluster.step(id, Input::PeerForgot(peer));
        }
        "unreachable" => {
            let id = words.next_node(cluster)?;
            let peer = words.next_node(cluster)?;
            cluster.step(id, Input::PeerUnreachable(peer));
        }
        "cut" => match words.0.first() {
            Some(word) if word.contains("->") => {
                let LinkFilter { from, to } = words.parse_link(cluster)?;
                let ends = from.zip(to).ok_or("a cut takes both ends, such as 1->2")?;
                cluster.cut_link(ends.0, ends.1);
            }
            _ => {
                let id = words.next_node(cluster)?;
                for other in cluster.ids() {
                    cluster.cut_link(id, other);
                    cluster.cut_link(other, id);
                }
            }
        },
        "heal" => cluster.heal_links(),
        "crash" => {
            let id = words.next_node(cluster)?;
            cluster.crash(id, words.optional_number()?.unwrap_or(0) as usize);
        }
        "restart" => {
            let id = words.next_node(cluster)?;
            if cluster.is_up(id) {
                return Err(format!("node {id} is up: crash it first"));
            }
            cluster.restart(id, words.count_or_all()?)?;
        }
        "settle" => cluster.run_until_idle()?,
        "network" => cluster.show_network(),
        "members" => {
            for id in words.nodes_or_all(cluster)? {
                cluster.show_members(id);
            }
        }
        "status" => {
            for id in words.nodes_or_all(cluster)? {
                cluster.show_status(id);
            }
        }
        "log" => {
            for id in words.nodes_or_all(cluster)? {
                cluster.show_log(id);
            }
        }
        other => return Err(format!("there is no command {other:?}")),
    }

    words.expect_end()
}

/// The remaining words of a command.
struct Words<'a>(&'a [&'a str]);

impl<'a> Words<'a> {
    fn next(&mut self, what: &str) -> Result<&'a str, String> {
        let (first, rest) = self
            .0
            .split_first()
            .ok_or_else(|| format!("{what} is missing"))?;
        self.0 = rest;
        Ok(first)
    }

    fn rest(&mut self) -> &'a [&'a str] {
        std::mem::take(&mut self.0)
    }

    fn expect_end(self) -> Result<(), String> {
        match self.0 {
            [] => Ok(()),
            rest => Err(format!("{:?} is too much", rest.join(" "))),
        }
    }

    fn next_number(&mut self, what: &str) -> Result<u64, String> {
        parse_number(self.next(what)?)
    }

    fn optional_number(&mut self) -> Result<Option<u64>, String> {
        match self.0 {
            [] => Ok(None),
            _ => self.next_number("a number").map(Some),
        }
    }

    /// Reads an optional count. If no word is left, returns the highest possible count, which means "all".
    fn count_or_all(&mut self) -> Result<usize, String> {
        Ok(self.optional_number()?.map_or(usize::MAX, |n| n as usize))
    }

    fn next_node(&mut self, cluster: &Cluster) -> Result<NodeId, String> {
        parse_node_id(cluster, self.next("a node")?)
    }

    fn parse_nodes(&mut self, cluster: &Cluster) -> Result<Vec<NodeId>, String> {
        match self.next("a node, or all,")? {
            "all" => Ok(cluster.ids()),
            id => Ok(vec![parse_node_id(cluster, id)?]),
        }
    }

    fn nodes_or_all(&mut self, cluster: &Cluster) -> Result<Vec<NodeId>, String> {
        match self.0 {
            [] => Ok(cluster.ids()),
            _ => self.parse_nodes(cluster),
        }
    }

    /// Parses a link filter: `1->2`, `1->`, `->2`, or nothing for every link.
    fn parse_link(&mut self, cluster: &Cluster) -> Result<LinkFilter, String> {
        if self.0.is_empty() {
            return Ok(LinkFilter::default());
        }
        let word = self.next("a link")?;
        let ends = word.split_once("->");
        let (from, to) = ends.ok_or_else(|| format!("{word:?} is no link such as 1->2"))?;
        let end = |id: &str| match id {
            "" => Ok(None),
            id => parse_node_id(cluster, id).map(Some),
        };
        let from = end(from)?;
        let to = end(to)?;
        Ok(LinkFilter { from, to })
    }
}

fn parse_number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word:?} is no number"))
}

/// Parses a node id, and fails if the cluster has no such node.
fn parse_node_id(cluster: &Cluster, word: &str) -> Result<NodeId, String> {
    let id = NodeId(parse_number(word)?);
    if cluster.ids().contains(&id) {
        Ok(id)
    } else {
        Err(format!("there is no node {id}"))
    }
}

fn parse_setting(word: &str) -> Result<(&str, &str), String> {
    let parts = word.split_once('=');
    parts.ok_or_else(|| format!("{word:?} is no setting such as name=1"))
}

/// Settings with a heartbeat every 2 ticks, an election timeout of 10 to 19 ticks, and no margin for compactions.
fn parse_config(id: NodeId, initial: Configuration, settings: &[&str]) -> Result<Config, String> {
    let mut config = Config::new(id, []);
    config.initial = initial;
    config.heartbeat_ticks = 2;
    config.election_timeout_ticks_min = 10;
    config.election_timeout_ticks_max = 20;
    config.compaction_margin_entries = 0;
    config.compaction_hold_entries_max = 0;

    for word in settings {
        let (name, value) = parse_setting(word)?;
        let value = parse_number(value)?;
        match name {
            "append_entries_max" => config.append_entries_max = value as usize,
            "append_bytes_idle_max" => config.append_bytes_idle_max = value as usize,
            "inflight_max" => config.inflight_max = value as usize,
            "tail_bytes_max" => config.tail_bytes_max = value as usize,
            "uncommitted_bytes_max" => config.uncommitted_bytes_max = value as usize,
            "reads_max" => config.reads_max = value as usize,
            "compaction_margin_entries" => config.compaction_margin_entries = value,
            "compaction_hold_entries_max" => config.compaction_hold_entries_max = value,
            "alone_ticks" => config.alone_ticks = value as u32,
            "lease_drift_ticks" => config.lease_drift_ticks = Some(value as u32),
            _ => return Err(format!("there is no setting {name:?}")),
        }
    }

    Ok(config)
}

/// Parses `+4 -1 learner=2 join=5 priority=3:7 about=5,e:7005`. All parts are one change, in one step or jointly. The
/// words `simple`, `joint` (to be left on request) or `joint-auto` can come first. The word `leave` stands alone.
fn parse_change(words: &[&str]) -> Result<Change, String> {
    let steps = |words: &[&str]| match words {
        [] => Err("what is to change is missing".into()),
        words => words.iter().map(|word| parse_member_change(word)).collect(),
    };
    Ok(match words {
        ["leave"] => Change::LeaveJoint,
        ["simple", rest @ ..] => Change::Simple(steps(rest)?),
        [how @ ("joint" | "joint-auto"), rest @ ..] => Change::EnterJoint {
            steps: steps(rest)?,
            auto_leave: *how == "joint-auto",
        },
        rest => Change::Auto(steps(rest)?),
    })
}

fn parse_member_change(word: &str) -> Result<MemberChange, String> {
    let id = |word: &str| parse_number(word).map(NodeId);
    if let Some(word) = word.strip_prefix('+') {
        return Ok(MemberChange::AddVoter(id(word)?));
    }
    if let Some(word) = word.strip_prefix('-') {
        return Ok(MemberChange::Remove(id(word)?));
    }

    match word.split_once('=') {
        Some(("learner", word)) => Ok(MemberChange::AddLearner(id(word)?)),
        Some(("join", word)) => Ok(MemberChange::Join(id(word)?)),
        Some(("priority", both)) => {
            let both = both
                .split_once(':')
                .ok_or("a priority is such as priority=3:7")?;
            Ok(MemberChange::SetPriority(
                id(both.0)?,
                parse_number(both.1)? as u32,
            ))
        }
        Some(("about", said)) => {
            let mut parts = said.split(',');
            let about = id(parts.next().unwrap_or_default())?;
            let address = parts.next().unwrap_or_default().to_owned();
            let folder = parts
                .next()
                .filter(|word| !word.is_empty())
                .map(parse_number)
                .transpose()?;
            let incarnation = folder.map(|number| Incarnation(number.into()));
            let tls_name = parts.next().unwrap_or_default().to_owned();

            let member = Member {
                incarnation,
                address,
                tls_name,
            };
            Ok(MemberChange::Describe(about, member))
        }
        _ => Err(format!("{word:?} is no change")),
    }
}

/// Replaces a node's disk with the content that the arguments describe, such as `term=3 vote=1 log=1,1,3`.
fn run_disk_command(cluster: &mut Cluster, mut words: Words<'_>) -> Result<(), String> {
    let id = words.next_node(cluster)?;
    let mut hard_state = HardState::default();
    let mut log = Vec::new();
    for word in words.rest() {
        let (name, value) = parse_setting(word)?;
        match name {
            "term" => hard_state.term = Term(parse_number(value)?),
            "vote" => hard_state.voted_for = Some(NodeId(parse_number(value)?)),
            "log" => {
                log = value
                    .split(',')
                    .map(parse_number)
                    .collect::<Result<_, _>>()?
            }
            _ => return Err(format!("a disk has no {name:?}")),
        }
    }
    cluster.set_disk(id, hard_state, &log)
}
