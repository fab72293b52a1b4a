//! PostgreSQL: a primary and two standbys, of which one must sync each commit. Its own `pgbench` runs the clients.
//!
//! - The transaction of TPC-B is one prepared call of a function, so it needs one round trip.
//! - The tables are in the buffers, and their pages have room for updates. No checkpoint runs, because the first change of
//!   each page after a checkpoint writes the whole page to the WAL.
//! - PostgreSQL refuses to run as root. If this program is root, the servers run as the user `nobody`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bench_common::tpcb::{ACCOUNTS_PER_BRANCH, SQL_TOTALS, check_totals};
use bench_common::{ClientLocation, MeasurementWindow, Operation, Responses, Row, UsageSample};
use processes::{Signal, command};
use test_support::wait_for;

use super::{MeasurementFuture, START_TIMEOUT, System, program_version};
use crate::load::Job;
use crate::process::{InterruptFlag, Process};

const NOBODY: u32 = 65_534;
/// The time limit for one program, and for the standbys to catch up.
const TIMEOUT: Duration = Duration::from_secs(600);
const SETTINGS: [&str; 8] = [
    "synchronous_standby_names=ANY 1 (*)",
    "shared_buffers=2GB",
    "max_wal_size=16GB",
    "checkpoint_timeout=1d",
    "max_connections=1100",
    "wal_receiver_create_temp_slot=on",
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
];
const FUNCTION: &str =
    "CREATE OR REPLACE FUNCTION pay(a int, t int, b int, d int) RETURNS int LANGUAGE plpgsql AS $$
    DECLARE balance int;
    BEGIN
        UPDATE pgbench_accounts SET abalance = abalance + d WHERE aid = a;
        SELECT abalance INTO balance FROM pgbench_accounts WHERE aid = a;
        UPDATE pgbench_tellers SET tbalance = tbalance + d WHERE tid = t;
        UPDATE pgbench_branches SET bbalance = bbalance + d WHERE bid = b;
        INSERT INTO pgbench_history VALUES (t, b, a, d, CURRENT_TIMESTAMP);
        RETURN balance;
    END $$";
const LOAD_BUFFERS: &str = "CREATE EXTENSION IF NOT EXISTS pg_prewarm;
    SELECT pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')";
const SCRIPT: &str = r"\set a random(1, 100000 * :scale)
\set t random(1, 10 * :scale)
\set b random(1, :scale)
\set d random(-5000, 5000)
SELECT pay(:a, :t, :b, :d)
";

pub(super) struct Postgres;

impl System for Postgres {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn description(&self) -> String {
        format!(
            "PostgreSQL {}, a primary and two standbys, of which one must sync, without checkpoints; pgbench has a TCP \
             connection for each client, and a transaction is one call of a function; a read does not confirm that the \
             server is still the primary",
            program_version("postgres").unwrap_or_default()
        )
    }

    fn program(&self) -> Option<&'static str> {
        Some("postgres")
    }

    fn ports(&self) -> usize {
        3
    }

    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>> {
        let home = folder.join("postgres");
        fs::create_dir(&home)?;
        let user = (home.metadata()?.uid() == 0).then_some(NOBODY);
        chown(&home, user, user)?;
        let as_owner = |program, arguments: &[&str]| {
            let mut command = command(program);
            command.current_dir(&home).args(arguments);
            if let Some(id) = user {
                command.uid(id).gid(id);
            }
            command
        };

        run(as_owner(
            "initdb",
            &["--username=postgres", "--no-locale", "0"],
        ))
        .with_context(|| match user {
            Some(_) => format!(
                "the user nobody needs access to PostgreSQL's programs and to {} (see --folder)",
                home.display()
            ),
            None => "cannot create the primary".to_owned(),
        })?;
        for standby in ["1", "2"] {
            run(as_owner("cp", &["-a", "0", standby]))?;
            run(as_owner("touch", &[&format!("{standby}/standby.signal")]))?;
        }

        let server = |(number, port): (usize, &u16)| {
            let mut server = as_owner(
                "postgres",
                &["-D", &number.to_string(), "-p", &port.to_string()],
            );
            server.args(SETTINGS.map(|setting| format!("--{setting}")));
            server.arg(format!("--primary_conninfo={}", connection(ports[0])));
            server
        };
        Ok(ports.iter().enumerate().map(server).collect())
    }

    fn stop_signal(&self) -> Signal {
        // A killed server would leave its shared memory behind.
        Signal::QUIT
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async { measure(job) })
    }
}

fn measure(job: &Job) -> Result<Row> {
    let primary = job.ports[0];
    wait_for_standbys(primary)?;
    if !job.filled {
        let mut fill = command("pgbench");
        fill.args([
            "--initialize",
            "--quiet",
            "--fillfactor=90",
            &scale_flag(job),
            &connection(primary),
        ]);
        run(fill)?;
        query(primary, FUNCTION)?;
        query(primary, LOAD_BUFFERS)?;
        wait_for_standbys(primary)?;
        run(command("sync"))?;
    }

    let mut payments = query(primary, "SELECT count(*) FROM pgbench_history")?.parse()?;
    let row = run_pgbench(job)?;
    if job.load.operation == Operation::Propose {
        payments += row.measured.commits_in_all;
    }

    wait_for_standbys(primary)?;
    for port in &job.ports {
        check_totals(parse_numbers(&query(*port, SQL_TOTALS)?, '|')?, payments)?;
    }
    Ok(row)
}

fn run_pgbench(job: &Job) -> Result<Row> {
    let clients = job.load.clients;
    let primary = job.ports[0];
    let logs = job.folder.join(format!("transactions-{clients}"));
    fs::create_dir(&logs)?;
    let threads = std::thread::available_parallelism()?.get().min(clients);
    // The warm-up begins when all clients are connected, so pgbench needs some more time.
    let seconds = job.load.duration().as_secs() + 3 + clients as u64 / 100;
    let mut pgbench = command("pgbench");
    pgbench.args(["--no-vacuum", "--protocol=prepared", "--log"]);
    pgbench.args([
        format!("--client={clients}"),
        format!("--jobs={threads}"),
        format!("--time={seconds}"),
    ]);
    pgbench.arg("--log-prefix").arg(logs.join("log"));
    if job.load.operation == Operation::Propose {
        let script = job.folder.join("pay.sql");
        fs::write(&script, SCRIPT)?;
        pgbench.arg(scale_flag(job)).arg("--file").arg(script);
    } else {
        pgbench.arg("--select-only");
    }
    pgbench.arg(connection(primary));
    let pgbench = Process::start("pgbench", pgbench, &job.folder)?;
    // The connection with which pgbench looks at the tables runs no statement with a parameter.
    let are_running = format!(
        "SELECT count(*) = {clients} FROM pg_stat_activity WHERE application_name = 'pgbench' AND query LIKE '%$1%'"
    );
    wait_until(primary, &are_running, START_TIMEOUT)
        .map_err(|_| pgbench.error("has not connected its clients"))?;

    let window = MeasurementWindow::after_warm_up(job.load);
    let start_time = SystemTime::now() + (window.start - Instant::now());
    let pids = [vec![pgbench.pid()], server_pids(job)?].concat();
    let [start, end] = [window.start, window.end].map(|moment| {
        sleep(moment - Instant::now());
        UsageSample::take(&pids)
    });
    ensure!(
        pgbench.exit_status().is_none(),
        pgbench.error("has exited during the measurement")
    );
    let status = pgbench.wait(TIMEOUT, &InterruptFlag::default())?;
    ensure!(
        status.success(),
        pgbench.error(&format!("has exited ({status})"))
    );

    let mut responses = Responses::new()?;
    for log in fs::read_dir(&logs)? {
        responses.merge(&parse_log(
            &fs::read_to_string(log?.path())?,
            window,
            start_time,
        )?)?;
    }
    fs::remove_dir_all(logs)?;
    let measured = responses.summarize(window.end - window.start, None);
    let mut row = start?.build_row(&end?, ClientLocation::Outside, job.load, measured);
    row.processes[0].clients = true;
    Ok(row)
}

/// Returns the processes of the three servers, except those that can exit during a measurement.
fn server_pids(job: &Job) -> Result<Vec<u32>> {
    let lasting = "SELECT pid FROM pg_stat_activity WHERE application_name <> 'psql' AND backend_type <> 'autovacuum worker'";
    let mut pids = job.server_pids.clone();
    for port in &job.ports {
        for line in query(*port, lasting)?.lines() {
            pids.push(line.parse()?);
        }
    }
    Ok(pids)
}

/// Reads the log of one thread of pgbench, which has a line for each transaction. `window` begins at `start_time`.
fn parse_log(log: &str, window: MeasurementWindow, start_time: SystemTime) -> Result<Responses> {
    let mut responses = Responses::new()?;
    for line in log.lines() {
        let [_client, _number, latency_us, _script, seconds, us] =
            parse_numbers(line, ' ')?.map(i64::unsigned_abs);
        let end_time = UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_micros(us);
        let ended_at = match end_time.duration_since(start_time) {
            Ok(later) => window.start + later,
            Err(earlier) => window.start - earlier.duration(),
        };
        responses.record(
            Ok(1),
            Duration::from_micros(latency_us),
            window.contains(ended_at),
        );
        responses.record_arrival(ended_at, window);
    }
    Ok(responses)
}

fn parse_numbers<const N: usize>(line: &str, separator: char) -> Result<[i64; N]> {
    let numbers: Vec<_> = line
        .split(separator)
        .map_while(|field| field.parse().ok())
        .collect();
    numbers
        .try_into()
        .map_err(|_| anyhow!("expected {N} numbers in {line:?}"))
}

/// Waits until both standbys count for commits, and have replayed all that is committed.
fn wait_for_standbys(primary: u16) -> Result<()> {
    let both = "SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'";
    wait_until(primary, both, START_TIMEOUT)?;
    let end = query(primary, "SELECT pg_current_wal_flush_lsn()")?;
    wait_until(
        primary,
        &format!("{both} AND replay_lsn >= '{end}'"),
        TIMEOUT,
    )
}

fn wait_until(port: u16, condition: &str, timeout: Duration) -> Result<()> {
    let mut last = Ok(String::new());
    let is_met = || {
        sleep(Duration::from_millis(100));
        last = query(port, condition);
        matches!(last.as_deref(), Ok("t")).then_some(())
    };
    if wait_for(timeout, is_met).is_none() {
        bail!("after {timeout:?}, `{condition}` still returns {:?}", last?);
    }
    Ok(())
}

fn scale_flag(job: &Job) -> String {
    format!("--scale={}", job.keys as u64 / ACCOUNTS_PER_BRANCH)
}

fn connection(port: u16) -> String {
    format!("hostaddr=127.0.0.1 port={port} user=postgres dbname=postgres sslmode=disable")
}

fn query(port: u16, sql: &str) -> Result<String> {
    let mut psql = command("psql");
    psql.args([
        "--no-psqlrc",
        "--no-align",
        "--tuples-only",
        "--command",
        sql,
        &connection(port),
    ]);
    run(psql)
}

/// Runs a program to its end, and returns its output.
fn run(command: Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let ended = processes::run(&name, command, TIMEOUT)?;
    ensure!(
        ended.status.success(),
        "{name} has failed: {}",
        ended.stderr.trim()
    );
    Ok(ended.stdout.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transactions_that_end_in_the_window_count() {
        let start = Instant::now();
        let length = Duration::from_secs(1);
        let window = MeasurementWindow {
            start,
            end: start + length,
        };
        let parse = |log| parse_log(log, window, UNIX_EPOCH + Duration::from_secs(100));
        let log = "0 1 900 0 99 999999\n0 2 300 0 100 5\n1 1 500 0 100 700005\n0 3 900 0 101 0\n";
        let measured = parse(log).unwrap().summarize(length, None);
        assert_eq!((measured.commits, measured.commits_in_all), (2, 4));
        assert_eq!((measured.max_us, measured.longest_pause_us), (500, 700_006));
        assert!(parse("0 1 failed 0 100 5\n").is_err());
    }
}
