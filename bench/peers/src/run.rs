//! The runner: runs rounds of turns, and resumes an interrupted run.
//!
//! - A turn measures one peer and raft-actor back to back, raft-actor first in every other round. Ratios are computed
//!   only within a turn.
//! - Each system starts in an empty folder and is stopped before the next one starts, so no idle system runs during a
//!   measurement.
//! - Each result is saved immediately. An interrupted run resumes after the last one if the programs and options are
//!   unchanged.
//! - A lock prevents concurrent runs in the same folder.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use processes::{command, free_ports};
use serde::{Deserialize, Serialize};

use crate::load::{Load, Measured};
use crate::ours::{self, Mode, Store};
use crate::peer::{self, Ground, Peer};
use crate::process::{Interrupted, Process, this_program};
use crate::report::{self, Report, System};
use crate::row::{Row, Side, Turn};
use crate::verdict;

/// The share of the processors that others may take of any measurement of a side; else it is measured again.
const TAKEN_MAX: f64 = 0.15;

/// So often a side is measured at most in one turn. The time that others took the least from counts.
const TIMES: usize = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// How many times each peer is measured [default: 3, with --quick 1].
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds per measurement, after a warm-up that is a third as long [default: 3, with --quick 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: Option<u64>,
    /// The numbers of concurrent clients [default: 1,16,64,256,1024, with --quick 1,64,1024].
    #[arg(long, value_delimiter = ',')]
    clients: Option<Vec<usize>>,
    /// The size of each command in bytes.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// Send commands that repeat one letter, instead of random bytes.
    #[arg(long)]
    compressible: bool,
    /// The stores of raft-actor.
    #[arg(long, value_delimiter = ',', default_value = "rocksdb,segments")]
    store: Vec<Store>,
    /// Run one round of short measurements.
    #[arg(long)]
    quick: bool,
    /// Measure only these peers [default: all that are available].
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// The path of an optimized build of the main workspace's bench program [default: release/bench next to this
    /// program's target folder].
    #[arg(long)]
    bench: Option<PathBuf>,
    /// Where all systems store their data [default: the target folder].
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// The options with all that was left out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Plan {
    rounds: usize,
    secs: u64,
    clients: Vec<usize>,
    stores: Vec<Store>,
    payload: usize,
    compressible: bool,
    /// Of the programs: what was measured with others is not gone on with.
    programs: Vec<(PathBuf, u64, u128)>,
}

impl Plan {
    fn new(options: &Options, bench: &Path) -> Result<Self> {
        let clients = options
            .clients
            .clone()
            .unwrap_or_else(|| match options.quick {
                true => vec![1, 64, 1_024],
                false => vec![1, 16, 64, 256, 1_024],
            });
        ensure!(
            !clients.is_empty() && !clients.contains(&0),
            "at least one client is required"
        );
        let rounds = options.rounds.unwrap_or(if options.quick { 1 } else { 3 });
        ensure!(rounds > 0, "at least one round is required");
        Ok(Self {
            rounds,
            secs: options.secs.unwrap_or(if options.quick { 1 } else { 3 }),
            clients,
            stores: options.store.clone(),
            payload: options.payload,
            compressible: options.compressible,
            programs: vec![fingerprint(bench)?, fingerprint(&this_program()?)?],
        })
    }

    fn load(&self, clients: usize) -> Load {
        Load {
            clients,
            payload: self.payload,
            compressible: self.compressible,
            // As `bench` does it.
            warm_up_ms: (self.secs * 1_000 / 3).max(500),
            window_ms: self.secs * 1_000,
        }
    }
}

fn fingerprint(program: &Path) -> Result<(PathBuf, u64, u128)> {
    let what = || format!("cannot read the metadata of {}", program.display());
    let data = fs::metadata(program).with_context(what)?;
    let age = data.modified().with_context(what)?;
    let age = age
        .duration_since(UNIX_EPOCH)
        .map_or(0, |age| age.as_nanos());
    Ok((program.to_path_buf(), data.len(), age))
}

/// The sides of a turn, in the order of this round.
fn sides(peer: &str, round: usize, plan: &Plan) -> Vec<Side> {
    let modes = verdict::modes(peer, &plan.stores);
    let mut sides: Vec<_> = modes.into_iter().map(Side::Ours).collect();
    sides.insert(sides.len().div_ceil(2), Side::Peer);
    if round % 2 == 1 {
        sides.reverse();
    }
    sides
}

/// What is known before the first measurement, and what was measured so far.
struct Runner<'a> {
    plan: &'a Plan,
    bench: PathBuf,
    data: PathBuf,
    interrupted: Interrupted,
    cores: usize,
    machine: serde_json::Value,
    state: File,
    turns: Vec<Turn>,
}

/// True when no figure is missed.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let bench = match &options.bench {
        Some(bench) => ours::program(bench)?,
        None => ours::program(&report::target()?.join("../release/bench"))?,
    };
    let folder = match &options.folder {
        Some(folder) => folder.clone(),
        None => report::target()?,
    };
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let interrupted = Interrupted::watch()?;
    let _lock = lock(&folder)?;
    let data = Data::new(&folder)?;
    let plan = Plan::new(options, &bench)?;
    let (peers, skipped) = who(&options.peers)?;
    for (name, why) in &skipped {
        println!("skipped {name}: {why}");
    }
    ensure!(!peers.is_empty(), "no peer is available to compare with");
    let path = folder.join("peers-state.jsonl");
    let (turns, machine, state) = resume(&path, &plan)?;
    if !turns.is_empty() {
        println!(
            "resuming after {} measurements of an earlier run",
            turns.len()
        );
    }
    let mut runner = Runner {
        plan: &plan,
        bench,
        data: data.0.clone(),
        interrupted,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        machine,
        state,
        turns,
    };
    runner.all(&peers)?;

    let figures = verdict::figures(&runner.turns, &plan.clients);
    let report = Report::new(
        runner.machine,
        plan.payload,
        plan.rounds,
        systems(&peers),
        skipped,
        &runner.turns,
        figures,
    );
    let ok = report.write(&runner.turns)?;
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    Ok(ok)
}

/// Refuses a second run in the same folder. Held until the file is closed.
fn lock(folder: &Path) -> Result<File> {
    let path = folder.join("peers.lock");
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(error) => bail!(
            "another run is in progress in {} ({error})",
            folder.display()
        ),
    }
}

/// Where all data is: removed at the end, and at the start what a killed run has left.
struct Data(PathBuf);

impl Data {
    fn new(folder: &Path) -> Result<Self> {
        let path = folder.join("peers-data");
        if path.exists() {
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
        }
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Data {
    fn drop(&mut self) {
        // What stays is removed by the next run.
        let _ = fs::remove_dir_all(&self.0);
    }
}

type Who = (Vec<&'static dyn Peer>, Vec<(String, String)>);

/// Who is measured; and who is not, with the reason.
fn who(wanted: &[String]) -> Result<Who> {
    for name in wanted {
        ensure!(
            peer::NAMES.contains(&name.as_str()),
            "unknown peer {name}; the peers are {}",
            peer::NAMES.join(", ")
        );
    }
    let (mut peers, mut skipped) = (Vec::new(), Vec::new());
    for name in peer::NAMES {
        if !wanted.is_empty() && !wanted.iter().any(|wanted| wanted == name) {
            continue;
        }
        match peer::named(name) {
            Err(_) => skipped.push((
                name.to_owned(),
                "this program was built without it".to_owned(),
            )),
            Ok(peer) => match peer.program().filter(|program| !peer::is_here(program)) {
                Some(program) => {
                    skipped.push((name.to_owned(), format!("{program} is not installed")))
                }
                None => peers.push(peer),
            },
        }
    }
    Ok((peers, skipped))
}

fn systems(peers: &[&'static dyn Peer]) -> Vec<System> {
    let theirs = peers.iter().map(|peer| System {
        name: peer.name().to_owned(),
        what: peer.what(),
        differs: peer.differs().to_owned(),
    });
    theirs.collect()
}

type Resumed = (Vec<Turn>, serde_json::Value, File);

/// What an earlier run of the same plan has left, and the file that goes on with it.
fn resume(path: &Path, plan: &Plan) -> Result<Resumed> {
    let what = || format!("cannot write {}", path.display());
    let text = fs::read_to_string(path).unwrap_or_default();
    let mut lines = text.lines();
    let same = lines
        .next()
        .is_some_and(|line| serde_json::from_str(line).is_ok_and(|old: Plan| old == *plan));
    // The last line may be torn; what is behind it is measured again.
    let kept: Vec<Noted> = if same {
        lines
            .map_while(|line| serde_json::from_str(line).ok())
            .collect()
    } else {
        Vec::new()
    };
    let mut file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(true)
        .open(path)
        .with_context(what)?;
    writeln!(file, "{}", serde_json::to_string(plan)?).with_context(what)?;
    for noted in &kept {
        writeln!(file, "{}", serde_json::to_string(noted)?).with_context(what)?;
    }
    let machine = kept
        .iter()
        .map(|noted| noted.machine.clone())
        .find(|machine| !machine.is_null());
    let turns = kept.into_iter().map(|noted| noted.turn).collect();
    Ok((turns, machine.unwrap_or_default(), file))
}

/// A line of the state.
#[derive(Debug, Serialize, Deserialize)]
struct Noted {
    turn: Turn,
    machine: serde_json::Value,
}

impl Runner<'_> {
    fn all(&mut self, peers: &[&'static dyn Peer]) -> Result<()> {
        for round in 0..self.plan.rounds {
            for peer in peers {
                for side in sides(peer.name(), round, self.plan) {
                    let done = |turn: &Turn| {
                        turn.round == round && turn.peer == peer.name() && turn.side == side
                    };
                    if !self.turns.iter().any(done) {
                        self.side(round, *peer, side)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn side(&mut self, round: usize, peer: &'static dyn Peer, side: Side) -> Result<()> {
        let started = Instant::now();
        let mut turn = self.try_side(round, peer, side)?;
        // What others took of the machine, within it or as other guests of its host, says nothing about either side.
        for _ in 1..TIMES {
            let share = turn.taken();
            if turn.failed.is_some() || share <= TAKEN_MAX {
                break;
            }
            println!(
                "{}\n    other processes used {:.0} % of the CPU: measuring again",
                report::progress(&turn, self.plan.rounds, started.elapsed()),
                share * 100.0
            );
            let mut other = self.try_side(round, peer, side)?;
            if other.failed.is_some() || other.taken() < share {
                std::mem::swap(&mut turn, &mut other);
            }
            turn.keep_errors(&other);
        }
        println!(
            "{}",
            report::progress(&turn, self.plan.rounds, started.elapsed())
        );
        let noted = Noted {
            turn,
            machine: self.machine.clone(),
        };
        writeln!(self.state, "{}", serde_json::to_string(&noted)?)
            .context("cannot write the state")?;
        self.turns.push(noted.turn);
        Ok(())
    }

    /// One side, from nothing.
    fn try_side(&mut self, round: usize, peer: &'static dyn Peer, side: Side) -> Result<Turn> {
        let folder = self.data.join("turn");
        fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let mut rows = Vec::new();
        let outcome = match side {
            Side::Ours(mode) => self.ours(mode, &folder, &mut rows),
            Side::Peer => self.theirs(peer, &folder, &mut rows),
        };
        fs::remove_dir_all(&folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
        // Who is interrupted has not failed.
        self.interrupted.check()?;
        Ok(Turn {
            round,
            peer: peer.name().to_owned(),
            side,
            rows,
            failed: outcome.err().map(|error| format!("{error:#}")),
        })
    }

    fn ours(&mut self, mode: Mode, folder: &Path, rows: &mut Vec<Row>) -> Result<()> {
        let asked = ours::Asked {
            program: &self.bench,
            mode,
            clients: &self.plan.clients,
            payload: self.plan.payload,
            compressible: self.plan.compressible,
            secs: self.plan.secs,
        };
        let answered = ours::measure(&asked, folder, &self.interrupted)?;
        rows.extend(answered.rows);
        self.machine = answered.machine;
        Ok(())
    }

    /// A number of clients that fails keeps none of the others from being measured.
    fn theirs(
        &mut self,
        peer: &'static dyn Peer,
        folder: &Path,
        rows: &mut Vec<Row>,
    ) -> Result<()> {
        let ground = Ground {
            folder: folder.to_path_buf(),
            ports: free_ports(peer.ports())?,
            interrupted: self.interrupted.clone(),
        };
        let servers = peer.start(&ground)?;
        let mut failed = Ok(());
        for clients in &self.plan.clients {
            self.interrupted.check()?;
            match load(peer, &ground, &servers, self.plan.load(*clients)) {
                Ok(measured) => rows.push(Row::of(*clients, measured, self.cores)),
                Err(error) => failed = Err(error.context(format!("{clients} clients"))),
            }
        }
        failed
    }
}

/// One load on a peer: a process for each of its members, until one of them has measured.
fn load(peer: &dyn Peer, ground: &Ground, servers: &[Process], load: Load) -> Result<Measured> {
    let pids = ground.folder.join("pids");
    let ports: Vec<_> = ground.ports.iter().map(u16::to_string).collect();
    let mut members = Vec::new();
    for member in 0..peer.members() {
        let mut command = command(this_program()?);
        command
            .args(["load", peer.name()])
            .args(["--member", &member.to_string()])
            .args(["--clients", &load.clients.to_string()])
            .args(["--payload", &load.payload.to_string()])
            .args(load.compressible.then_some("--compressible"))
            .args(["--warm-up-ms", &load.warm_up_ms.to_string()])
            .args(["--window-ms", &load.window_ms.to_string()])
            .arg("--folder")
            .arg(&ground.folder)
            .arg("--pids")
            .arg(&pids);
        if !ports.is_empty() {
            command.args(["--ports", &ports.join(",")]);
        }
        if peer.program().is_none() {
            command.arg("--embedded");
        }
        members.push(Process::start(
            &format!("load{member}"),
            command,
            &ground.folder,
        )?);
    }
    // Of servers all but the load; of an embedded system all, each of which leaves itself out.
    let counted = if peer.program().is_none() {
        &members[..]
    } else {
        servers
    };
    let lines: String = counted
        .iter()
        .map(|process| format!("{}\n", process.pid()))
        .collect();
    fs::write(&pids, lines).with_context(|| format!("cannot write {}", pids.display()))?;

    let patience =
        Duration::from_millis(load.warm_up_ms + load.window_ms) + Duration::from_secs(60);
    let deadline = Instant::now() + patience;
    loop {
        for member in &members {
            if let Some(status) = member.ended() {
                if !status.success() {
                    return Err(member.complain(&format!("has exited ({status})")));
                }
                return measurement(&member.said());
            }
        }
        if Instant::now() > deadline {
            return Err(
                members[0].complain(&format!("reported no measurement within {patience:?}"))
            );
        }
        ground.interrupted.check()?;
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// What a member says of its load: a line. A system that lives in its process may print others.
fn measurement(said: &str) -> Result<Measured> {
    let mut lines = said.lines().rev();
    let found = lines.find_map(|line| serde_json::from_str(line).ok());
    found.with_context(|| format!("no measurement in {said:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_found_among_what_others_print() {
        let measured = Measured {
            commits: 3,
            seconds: 1.5,
            median_us: 1,
            p99_us: 2,
            max_us: 3,
            errors: 0,
            first_error: None,
            servers_cpu_us: None,
            cpu_us: 9,
            foreign_cpu_us: 0,
        };
        let line = serde_json::to_string(&measured).unwrap();
        for said in [line.clone(), format!("[WARN] slow\n{line}\n[INFO] bye\n")] {
            assert_eq!(measurement(&said).unwrap(), measured);
        }
        assert!(measurement("[WARN] slow\n").is_err());
    }

    fn plan(rounds: usize) -> Plan {
        Plan {
            rounds,
            secs: 1,
            clients: vec![1, 1_024],
            stores: vec![Store::Segments],
            payload: 256,
            compressible: false,
            programs: Vec::new(),
        }
    }

    #[test]
    fn who_is_first_alternates() {
        let [leader, outside] =
            [Mode::Leader, Mode::Outside].map(|mode| Side::Ours(mode(Store::Segments)));
        assert_eq!(sides("etcd", 0, &plan(2)), [leader, Side::Peer, outside]);
        assert_eq!(sides("etcd", 1, &plan(2)), [outside, Side::Peer, leader]);
    }

    #[test]
    fn a_run_goes_on_with_what_was_written_and_not_with_another_plan() {
        let path = std::env::temp_dir().join(format!("peers-state-{}", std::process::id()));
        let turn = Turn {
            round: 0,
            peer: "etcd".to_owned(),
            side: Side::Peer,
            rows: Vec::new(),
            failed: Some("as told".to_owned()),
        };
        let noted = Noted {
            turn: turn.clone(),
            machine: serde_json::json!({"cores": 2}),
        };
        let (_, _, mut file) = resume(&path, &plan(2)).unwrap();
        writeln!(file, "{}", serde_json::to_string(&noted).unwrap()).unwrap();
        // A line that was torn.
        write!(file, "{{\"turn\": {{").unwrap();
        drop(file);
        let (turns, machine, _) = resume(&path, &plan(2)).unwrap();
        assert_eq!((turns, machine["cores"].as_u64()), (vec![turn], Some(2)));
        let (turns, ..) = resume(&path, &plan(3)).unwrap();
        assert!(turns.is_empty());
        fs::remove_file(path).unwrap();
    }
}
