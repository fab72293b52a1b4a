//! Decides when this node converts its SQLite database to pages with checksums.
//!
//! Checksums need library version 4, because an older program would write pages without them. All nodes reach that switch
//! together, and a conversion rewrites the whole database, while the node applies nothing. So the nodes take turns, in the
//! order of their ids. A small database is converted at once, and that of a cluster's only voter at its next start.
//!
//! Invariants:
//! - A conversion begins only while all other voters serve, and this node does not lead.
//! - The node keeps voting and storing entries meanwhile. So safety does not depend on anything here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::NodeId;

use crate::group::{Group, Ports};
use crate::ledger::CHECKSUMS_VERSION;
use crate::monitoring::HealthWarning;
use crate::shared::message::ToDelivery;

/// A node warns when it has waited this long for its turn.
const LONG_WAIT: Duration = Duration::from_mins(10);

/// This node's conversion. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct Conversion {
    stage: Stage,
    due_since: Option<Instant>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The node has stopped serving, so it hands the leadership over if it has it.
    HandingOver,
    /// The applier converts the database. Dropping the `Arc` cancels the work.
    Running { _requester: Arc<()> },
}

impl<P: Ports> Group<P> {
    /// Advances the conversion. Called on every tick.
    pub(crate) fn convert_in_turn(&mut self) {
        if self.is_conversion_due() {
            self.conversion
                .due_since
                .get_or_insert(self.view.now.instant);
        } else {
            self.conversion.due_since = None;
        }

        let next = match self.conversion.stage {
            Stage::Running { .. } => return,
            _ if !self.is_turn_to_convert() => Stage::Idle,
            // A leader that has just lost its term would still get the clients' requests.
            _ if self.view.leader().is_none_or(|id| id == self.view.id) => Stage::HandingOver,
            _ => {
                let requester = Arc::new(());
                self.ports
                    .deliver(ToDelivery::Convert(Arc::downgrade(&requester)));
                Stage::Running {
                    _requester: requester,
                }
            }
        };
        self.set_conversion(next);
    }

    /// Called when the applier has finished or given up, and when the node stops.
    pub(crate) fn end_conversion(&mut self) {
        self.set_conversion(Stage::Idle);
    }

    fn set_conversion(&mut self, stage: Stage) {
        self.view.serving.is_converting = !matches!(stage, Stage::Idle);
        self.conversion.stage = stage;
    }

    fn is_conversion_due(&self) -> bool {
        self.memory.wants_conversion()
            && self.view.serving.progress.versions.library >= CHECKSUMS_VERSION
            && self.view.life.running().is_some()
    }

    fn is_turn_to_convert(&self) -> bool {
        if !self.is_conversion_due() || self.view.other_voters().next().is_none() {
            return false;
        }

        let lets_this_node_go_first = |id: NodeId| {
            let serves = self.view.has_reported(id) && self.view.can_serve(id);
            let wants_conversion = self.view.wants_conversion(id);
            serves && wants_conversion.is_some_and(|wants| !wants || id > self.view.id)
        };
        self.view.has_recent_state()
            && self.view.integrity.serves()
            && !self.view.integrity.has_damaged_database()
            && !self.snapshots.uses_disk()
            && !self.is_comparing()
            && self.view.other_voters().all(lets_this_node_go_first)
    }

    pub(crate) fn conversion_warning(&self) -> Option<HealthWarning> {
        let due_since = self.conversion.due_since?;
        let cause = if self.view.other_voters().next().is_none() {
            "restart this node, which then adds them before it serves. As the only voter, it cannot do that now"
        } else if self.view.now.instant >= due_since + LONG_WAIT && !self.view.serving.is_converting
        {
            "it waits for its turn, which needs all voters to be healthy, and those with lower ids to have theirs"
        } else {
            return None;
        };
        Some(HealthWarning::no_checksums(cause))
    }
}
