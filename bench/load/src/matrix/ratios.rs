//! The figures of the matrix: computed for each round, then reduced to the median over the rounds.
//!
//! Invariants:
//! - A ratio compares two measurements from the same round. Only ratios are combined across rounds, because disk
//!   performance changes from hour to hour.
//! - A figure is omitted if no round measured it.

use processes::Figures;
use raft_storage::StoreKind;

use super::plan::{
    CURRENT_THREAD, Cell, FIVE, LENGTH, LOG, ONE, OPENING, OUTSIDE, SUBSCRIBERS, THREE, TLS, name,
};
use super::visits::{Visit, Visits};
use crate::cluster::Place;
use crate::report::Row;

/// The numbers of a visit that are no rows.
pub(super) const BOUND_US: &str = "disk_and_wire_us";
pub(super) const QUORUM_US: &str = "bare_quorum_us";
pub(super) const BESIDE_RATIO: &str = "other_over_plain";
pub(super) const REPLAY_PER_S: &str = "replay_per_s";
pub(super) const RESTART_S: &str = "restart_s";
pub(super) const LENGTH_RATIO: &str = "long_over_short";
pub(super) const OPEN_RATIO: &str = "open_long_over_short";
pub(super) const MB_PER_GB: &str = "memory_mb_per_gb";

/// All figures of `rounds` rounds.
pub(super) fn figures(visits: &Visits, rounds: usize, stores: &[StoreKind]) -> Figures {
    let mut all = Ratios {
        visits,
        rounds,
        store: None,
        figures: Figures::of("bench"),
    };
    for store in stores {
        all.store = Some(*store);
        all.latency();
        all.throughput();
        all.logs();
    }
    all.store = None;
    all.stores();
    all.health();
    all.figures
}

struct Ratios<'a> {
    visits: &'a Visits,
    rounds: usize,
    /// The store that the names of groups and figures refer to.
    store: Option<StoreKind>,
    figures: Figures,
}

/// Commits a second at the leader.
const LEADER: fn(usize) -> Cell = |clients| Cell::propose(Place::Leader, clients);
const RATE: fn(&Row) -> f64 = |row| row.commits_per_s as f64;

impl Ratios<'_> {
    /// Segments divided by RocksDB.
    fn stores(&mut self) {
        let [segments, rocksdb] =
            [StoreKind::Segments, StoreKind::RocksDb].map(|store| name(THREE, store));
        let compare = |cell, value| self.ratio((&segments, cell), (&rocksdb, cell), value);
        let (small, large) = (compare(LEADER(1024), RATE), compare(Cell::large(), RATE));
        let cpu = compare(LEADER(1024), |row| row.cpu_us_per_commit);
        self.aimed("segments_over_rocksdb_1024", small, "ratio", 1.0, 2.0);
        self.aimed("segments_over_rocksdb_16_kib_64", large, "ratio", 1.0, 2.0);
        self.aimed("segments_cpu_over_rocksdb_1024", cpu, "ratio", 1.0, 0.6);
    }

    fn latency(&mut self) {
        let one_over = |group, number| {
            self.over_rounds(|visits| {
                let visit = visits(group)?;
                let median = visit.row(&LEADER(1))?.measured.median_us as f64;
                Some(median / visit.numbers.get(number)?)
            })
        };
        let (bound, quorum) = (one_over(THREE, BOUND_US), one_over(THREE, QUORUM_US));
        let inline = one_over(CURRENT_THREAD, BOUND_US);
        self.aimed("one_client_over_disk_and_wire", bound, "ratio", 3.5, 1.25);
        self.aimed(
            "one_client_inline_over_disk_and_wire",
            inline,
            "ratio",
            3.5,
            1.25,
        );
        self.seen("one_client_over_bare_quorum", quorum, "ratio");
        let target = if self.store == Some(StoreKind::Segments) {
            3.0
        } else {
            6.0
        };
        for clients in [64, 256, 1024] {
            let tail = self.over_rounds(|visits| {
                let m = &visits(THREE)?.row(&LEADER(clients))?.measured;
                Some(m.p99_us as f64 / m.median_us as f64)
            });
            self.aimed(
                &format!("p99_over_median_{clients}"),
                tail,
                "ratio",
                20.0,
                target,
            );
        }
    }

    fn throughput(&mut self) {
        let base = (THREE, LEADER(1024));
        let crowd = self.ratio((THREE, LEADER(4096)), base, RATE);
        self.aimed("clients_4096_over_1024", crowd, "ratio", 0.8, 1.0);
        let follower = self.ratio((THREE, Cell::propose(Place::Follower, 1024)), base, RATE);
        self.aimed("follower_over_leader_1024", follower, "ratio", 0.6, 0.8);
        for at in [Place::Leader, Place::Follower] {
            let reads = self.ratio((THREE, Cell::read(at, 256)), (THREE, LEADER(256)), RATE);
            let name = format!("reads_at_{}_over_writes_256", at.name());
            self.aimed(&name, reads, "ratio", 2.0, 4.0);
        }
        let subscribers = self.number(SUBSCRIBERS, BESIDE_RATIO);
        let cost = subscribers.map(|ratio| (1.0 - ratio) * 100.0);
        self.aimed("ten_subscribers_cost", cost, "percent", 25.0, 5.0);
        let five = self.ratio((FIVE, LEADER(1024)), base, RATE);
        self.aimed("five_nodes_over_three_1024", five, "ratio", 0.4, 0.55);
        let length = self.number(LENGTH, LENGTH_RATIO);
        self.aimed("long_log_over_short_1024", length, "ratio", 0.75, 0.95);
        for (name, group, at) in [
            ("outside_over_leader_1024", OUTSIDE, Place::Outside),
            ("tls_over_plain_1024", TLS, Place::Leader),
            ("one_node_over_three_1024", ONE, Place::Leader),
            (
                "current_thread_over_default_1024",
                CURRENT_THREAD,
                Place::Leader,
            ),
        ] {
            let ratio = self.ratio((group, Cell::propose(at, 1024)), base, RATE);
            self.seen(name, ratio, "ratio");
        }
    }

    fn logs(&mut self) {
        let replay = self.number(LOG, REPLAY_PER_S);
        self.aimed("replay_deliveries_per_s", replay, "1/s", 5e5, 1e6);
        let restart = self.number(LOG, RESTART_S);
        self.aimed("restart_behind_a_million", restart, "s", 3.0, 1.0);
        let opening = self.number(OPENING, OPEN_RATIO);
        self.aimed("open_ten_times_the_entries", opening, "ratio", 20.0, 11.0);
        let memory = self.number(OPENING, MB_PER_GB);
        match self.store {
            Some(StoreKind::Segments) => self.aimed("index_memory", memory, "MB/GB", 2.0, 1.0),
            _ => self.seen("index_memory", memory, "MB/GB"),
        }
    }

    /// Whether all went well, and how quiet the machine was.
    fn health(&mut self) {
        let rows = || self.visits.done.iter().flat_map(|visit| &visit.rows);
        let foreign = median(rows().map(|row| row.foreign_cores).collect());
        let stolen = median(rows().map(|row| row.stolen_cores).collect());
        let errors: u64 = rows().map(|row| row.measured.errors).sum();
        let undelivered = self.visits.done.iter().filter(|visit| !visit.delivered);
        let undelivered = undelivered.count();
        self.seen("foreign_cores", foreign, "cores");
        self.seen("stolen_cores", stolen, "cores");
        self.figures.at_most("errors", errors as f64, "count", 0.0);
        self.figures
            .at_most("undelivered", undelivered as f64, "groups", 0.0);
    }

    /// The `value` of one cell, divided by that of another.
    fn ratio(&self, of: (&str, Cell), to: (&str, Cell), value: fn(&Row) -> f64) -> Option<f64> {
        self.over_rounds(|visits| {
            Some(value(visits(of.0)?.row(&of.1)?) / value(visits(to.0)?.row(&to.1)?))
        })
    }

    fn number(&self, group: &str, name: &str) -> Option<f64> {
        self.over_rounds(|visits| visits(group)?.numbers.get(name).copied())
    }

    /// The median of what `value` is in each round that has it. It is handed the groups of the round by name.
    fn over_rounds<'v>(
        &'v self,
        value: impl Fn(&dyn Fn(&str) -> Option<&'v Visit>) -> Option<f64>,
    ) -> Option<f64> {
        let full = |group: &str| {
            self.store
                .map_or_else(|| group.to_owned(), |store| name(group, store))
        };
        let of_round = |round| value(&|group: &str| self.visits.find(round, &full(group)));
        median((0..self.rounds).filter_map(of_round).collect())
    }

    fn full_name(&self, figure: &str) -> String {
        self.store
            .map_or_else(|| figure.to_owned(), |store| format!("{store}.{figure}"))
    }

    fn aimed(&mut self, name: &str, value: Option<f64>, unit: &str, floor: f64, target: f64) {
        if let Some(value) = value {
            self.figures
                .aimed(&self.full_name(name), value, unit, floor, target);
        }
    }

    fn seen(&mut self, name: &str, value: Option<f64>, unit: &str) {
        if let Some(value) = value {
            self.figures.seen(&self.full_name(name), value, unit);
        }
    }
}

/// The middle one, or the mean of the two in the middle.
pub(super) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some(f64::midpoint(lower, upper))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::super::plan::groups;
    use super::*;
    use crate::report::tests::report;

    const STORES: [StoreKind; 2] = [StoreKind::RocksDb, StoreKind::Segments];

    /// Three rounds, in the second of which the machine was three times as slow, and a follower no worse than else.
    fn visits(folder: &Path) -> Visits {
        let mut visits = Visits::open(folder, "a test").unwrap();
        for (round, (slower, follower)) in [(1, 0.5), (3, 0.7), (1, 0.9)].into_iter().enumerate() {
            let mut rows = report(&[1, 64, 256, 1024, 4096]).rows;
            for row in &mut rows {
                row.commits_per_s = 120_000 / slower;
            }
            let mut at_follower = rows[3].clone();
            at_follower.at = Place::Follower;
            at_follower.commits_per_s = (120_000.0 * follower) as u64 / slower;
            rows.push(at_follower);
            visits
                .add(Visit {
                    round,
                    group: name(THREE, StoreKind::Segments),
                    rows,
                    numbers: BTreeMap::from([(BOUND_US.to_owned(), 200.0 * slower as f64)]),
                    delivered: true,
                })
                .unwrap();
        }
        visits
    }

    fn line(figures: &Figures, name: &str) -> Option<String> {
        let start = format!("FIGURE bench.{name} ");
        let mut lines = figures.text().lines();
        let line = lines.find_map(|line| line.strip_prefix(&start))?;
        Some(line.to_owned())
    }

    #[test]
    fn a_ratio_is_of_one_round_and_the_figure_is_the_median_of_them() {
        let folder = tempfile::tempdir().unwrap();
        let figures = figures(&visits(folder.path()), 3, &STORES);
        // Of medians over all rounds it would be 0.5: 60,000 of 120,000.
        let follower = line(&figures, "segments.follower_over_leader_1024").unwrap();
        assert_eq!(follower, "0.700 ratio 0.6 ok target 0.8");
        let one = line(&figures, "segments.one_client_over_disk_and_wire").unwrap();
        assert_eq!(one, "2 ratio 3.5 ok target 1.25");
        let crowd = line(&figures, "segments.clients_4096_over_1024").unwrap();
        assert_eq!(crowd, "1 ratio 0.8 ok target 1");
        let tail = line(&figures, "segments.p99_over_median_64").unwrap();
        assert_eq!(tail, "2 ratio 20 ok target 3");
        // Nobody has measured these.
        assert_eq!(line(&figures, "segments.five_nodes_over_three_1024"), None);
        assert_eq!(line(&figures, "segments.restart_behind_a_million"), None);
    }

    #[test]
    fn the_plan_measures_every_ratio_of_rows() {
        let folder = tempfile::tempdir().unwrap();
        let mut visits = Visits::open(folder.path(), "a test").unwrap();
        let template = report(&[1]).rows.remove(0);
        for group in groups(false, &STORES) {
            let rows = group.cells().iter().map(|cell| Row {
                operation: cell.operation,
                at: cell.at,
                clients: cell.clients,
                payload: cell.payload,
                commits_per_s: if group.name.contains("segments") {
                    3_000
                } else {
                    2_000
                },
                ..template.clone()
            });
            visits
                .add(Visit {
                    round: 0,
                    group: group.name.clone(),
                    rows: rows.collect(),
                    numbers: BTreeMap::from([
                        (BOUND_US.to_owned(), 400.0),
                        (BESIDE_RATIO.to_owned(), 0.875),
                    ]),
                    delivered: true,
                })
                .unwrap();
        }
        let figures = figures(&visits, 1, &STORES);
        let aimed = figures.text().lines().filter(|l| l.contains(" target "));
        // For each store: one client twice, three tails, 4,096 clients, a follower, reads at both, subscribers, five nodes.
        // Three ratios compare the stores.
        assert_eq!(aimed.count(), 2 * 11 + 3, "{}", figures.text());
        let subscribers = line(&figures, "segments.ten_subscribers_cost").unwrap();
        assert_eq!(subscribers, "12.500 percent 25 ok target 5");
        let stores = line(&figures, "segments_over_rocksdb_16_kib_64").unwrap();
        assert_eq!(stores, "1.500 ratio 1 ok target 2");
    }

    #[test]
    fn an_error_or_a_lost_delivery_misses() {
        let folder = tempfile::tempdir().unwrap();
        let mut visits = visits(folder.path());
        let errors = |visits: &Visits| line(&figures(visits, 3, &STORES), "errors").unwrap();
        let undelivered =
            |visits: &Visits| line(&figures(visits, 3, &STORES), "undelivered").unwrap();
        assert_eq!(errors(&visits), "0 count 0 ok");
        assert_eq!(undelivered(&visits), "0 groups 0 ok");
        visits.done[1].rows[2].measured.errors = 3;
        visits.done[2].delivered = false;
        assert_eq!(errors(&visits), "3 count 0 missed");
        assert_eq!(undelivered(&visits), "1 groups 0 missed");
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
