//! The groups of the matrix. Each consists of a new cluster and the cells measured on it.

use raft_storage::StoreKind;

use crate::cluster::{Place, Shape};
use crate::protocol::{Load, Operation};

/// What most is measured with.
pub(super) const PAYLOAD: usize = 256;

/// A cluster, and what is measured on it, one after the other.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// Includes the store.
    pub(super) name: String,
    pub(super) kind: Kind,
}

impl Group {
    pub(super) fn cells(&self) -> &[Cell] {
        match &self.kind {
            Kind::Loads(_, cells) => cells,
            _ => &[],
        }
    }
}

/// What is done with a group.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// Loads.
    Loads(Shape, Vec<Cell>),
    /// One load on two clusters in turns: what the difference between them costs.
    Beside {
        plain: Shape,
        other: Shape,
        cell: Cell,
    },
    /// Replay and restart, with so many entries behind the last snapshot.
    Log { store: StoreKind, entries: u64 },
    /// A log of so many entries beside one of so many.
    Length {
        store: StoreKind,
        short: u64,
        long: u64,
    },
    /// Opening a log of so many entries, and one of ten times as many.
    Opening { store: StoreKind, entries: u64 },
}

/// One load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) at: Place,
    pub(super) operation: Operation,
    pub(super) clients: usize,
    pub(super) payload: usize,
}

impl Cell {
    pub(super) fn propose(at: Place, clients: usize) -> Self {
        Self {
            at,
            operation: Operation::Propose,
            clients,
            payload: PAYLOAD,
        }
    }

    pub(super) fn read(at: Place, clients: usize) -> Self {
        Self {
            operation: Operation::Read,
            payload: 0,
            ..Self::propose(at, clients)
        }
    }

    /// Commands of 16 KiB.
    pub(super) fn large() -> Self {
        Self {
            payload: 16 << 10,
            ..Self::propose(Place::Leader, 64)
        }
    }

    pub(super) fn load(&self, window_ms: u64) -> Load {
        Load {
            node: 0,
            operation: self.operation,
            clients: self.clients,
            in_flight: 1,
            rate: None,
            payload: self.payload,
            compressible: false,
            warm_up_ms: (window_ms / 3).max(500),
            window_ms,
        }
    }
}

/// The names of groups that figures compare.
pub(super) const THREE: &str = "three nodes";
pub(super) const FIVE: &str = "five nodes";
pub(super) const ONE: &str = "one node";
pub(super) const OUTSIDE: &str = "clients outside";
pub(super) const TLS: &str = "TLS";
pub(super) const CURRENT_THREAD: &str = "current thread";
pub(super) const SUBSCRIBERS: &str = "ten more subscribers";
pub(super) const MEMORY: &str = "memory";
pub(super) const LOG: &str = "log";
pub(super) const LENGTH: &str = "length";
pub(super) const OPENING: &str = "opening";

/// Returns the name of a group with a store.
pub(super) fn name(group: &str, store: StoreKind) -> String {
    format!("{group}, {store}")
}

/// All groups, in the order of a first round. The stores alternate, so that they are compared at nearly the same time.
pub(super) fn groups(quick: bool, stores: &[StoreKind]) -> Vec<Group> {
    let of_stores = stores
        .iter()
        .flat_map(|store| with_store(quick, *store).into_iter().enumerate());
    let mut groups: Vec<_> = of_stores.collect();
    groups.sort_by_key(|(place, _)| *place);
    let memory = Shape {
        memory: true,
        here: true,
        ..Shape::three(StoreKind::default())
    };
    let memory = Group {
        name: MEMORY.to_owned(),
        kind: Kind::Loads(memory, proposals(Place::Leader, &[1, 1024])),
    };
    groups
        .into_iter()
        .map(|(_, group)| group)
        .chain([memory])
        .collect()
}

fn proposals(at: Place, clients: &[usize]) -> Vec<Cell> {
    let cells = clients.iter().map(|clients| Cell::propose(at, *clients));
    cells.collect()
}

fn with_store(quick: bool, store: StoreKind) -> Vec<Group> {
    // What is compared is adjacent, and what leaves the disk with the most work comes last.
    let three = vec![
        Cell::propose(Place::Leader, 1),
        Cell::propose(Place::Leader, 64),
        Cell::read(Place::Leader, 256),
        Cell::read(Place::Follower, 256),
        Cell::propose(Place::Leader, 256),
        Cell::propose(Place::Follower, 1024),
        Cell::propose(Place::Leader, 1024),
        Cell::propose(Place::Leader, 4096),
        Cell::large(),
    ];
    let with = |change: fn(&mut Shape)| {
        let mut shape = Shape::three(store);
        change(&mut shape);
        shape
    };
    let loads = |change, at, clients| Kind::Loads(with(change), proposals(at, clients));
    let entries = 1_000_000;
    let mut kinds = vec![
        (THREE, Kind::Loads(Shape::three(store), three)),
        (
            CURRENT_THREAD,
            loads(|shape| shape.here = true, Place::Leader, &[1, 1024]),
        ),
        (FIVE, loads(|shape| shape.nodes = 5, Place::Leader, &[1024])),
        (ONE, loads(|shape| shape.nodes = 1, Place::Leader, &[1024])),
        (
            OUTSIDE,
            loads(|shape| shape.outside = true, Place::Outside, &[1024]),
        ),
        (TLS, loads(|shape| shape.tls = true, Place::Leader, &[1024])),
        (
            SUBSCRIBERS,
            Kind::Beside {
                plain: Shape::three(store),
                other: with(|shape| shape.subscribers = 11),
                cell: Cell::propose(Place::Leader, 1024),
            },
        ),
        (LOG, Kind::Log { store, entries }),
    ];
    if !quick {
        let (short, long) = (entries, 5 * entries);
        kinds.push((LENGTH, Kind::Length { store, short, long }));
        kinds.push((OPENING, Kind::Opening { store, entries }));
    }
    let group = |(group, kind)| Group {
        name: name(group, store),
        kind,
    };
    kinds.into_iter().map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_load_asks_for_more_than_a_node_takes_in() {
        for quick in [true, false] {
            for group in groups(quick, &[StoreKind::Segments]) {
                if let Kind::Loads(_, cells) = group.kind {
                    assert!(!cells.is_empty(), "{}", group.name);
                    for cell in &cells {
                        assert!(cell.clients * cell.payload <= 64 << 20, "{cell:?}");
                        assert_eq!(cells.iter().filter(|other| *other == cell).count(), 1);
                    }
                }
            }
        }
    }
}
