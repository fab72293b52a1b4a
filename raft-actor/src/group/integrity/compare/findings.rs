//! What a node does when fingerprints or responses differ, and when they agree again.
//!
//! Invariants:
//! - Only a member with a vote can *dispute* this node's responses, which lets a program with other outcomes start here.
//! - An outvoted node keeps applying entries and keeps its whole log, so its state is still there to be trusted. It
//!   serves again when a majority has the same responses, or when it no longer compares responses.

use std::time::Duration;

use raft_core::LogIndex;

use crate::group::{Group, Ports};
use crate::message::compare::{ComparedMember, Comparison, Verdict};
use crate::monitoring::{HealthWarning, HistoryKind};
use crate::shared::integrity::Finding;
use crate::shared::message::ToDelivery;

/// An outvoted node logs the growth of its log at this size, and again each time the growth has doubled.
pub(super) const FIRST_LOGGED_GROWTH_BYTES: u64 = 1 << 20;

impl<P: Ports> Group<P> {
    /// Publishes the notes with which this node has started.
    pub(crate) fn adopt_notes(&mut self) {
        let compares_responses = self.view.config.compare_responses;
        if self.view.has_machine && !self.view.has_fingerprints && !compares_responses {
            tracing::info!(
                "this node compares nothing with the other replicas, because the state machine has no fingerprint, and \
                 `compare_responses` is off"
            );
        }

        let was_outvoted = self.view.integrity.outvoted().is_some();
        self.record_finding(Finding::Started {
            applied: self.view.serving.progress.index,
            last_entry: self.view.serving.last_at_start,
            compares_responses,
        });
        if was_outvoted && self.view.integrity.outvoted().is_none() {
            tracing::warn!("this node serves again, because it no longer compares responses");
        }

        self.publish_notes(self.view.integrity.notes());
    }

    pub(crate) fn comparison_warning(&self) -> Option<HealthWarning> {
        let integrity = &self.view.integrity;
        if let Some(outvoted) = integrity.outvoted() {
            return Some(HealthWarning::Outvoted {
                index: outvoted.index,
                is_rebuilding: integrity.is_rebuilding() && self.rebuild.is_active(),
                log_bytes: self.log_growth_bytes(),
            });
        }

        let difference = integrity.difference()?;
        Some(HealthWarning::ReplicasDiffer {
            agreed: self.comparer.agreed,
            index: difference.index,
            is_in_minority: difference.is_in_minority,
            is_in_doubt: integrity.has_noted_doubt(),
        })
    }

    /// Acts on the verdict for the newest marker. A late result or a membership change can still change that verdict.
    pub(super) fn conclude_comparison(&mut self) {
        let Some(found) = self.new_verdict() else {
            return;
        };
        if self.counts_here(&found) {
            self.record_verdict(&found);
        }

        // A node that has just started also learns of an earlier comparison, but not of its time.
        let now = self.view.now.instant;
        let now_ms = self.view.log_clock.read(now).ms;
        let age_ms = now_ms.saturating_sub(self.comparer.marker_time_ms);
        self.comparer.last_at = if found.member(self.view.id).is_some() {
            now.checked_sub(Duration::from_millis(age_ms))
        } else {
            None
        };
        self.comparer.last = Some(found);
    }

    /// Returns the result for the newest marker, unless this node has already acted on the same result.
    fn new_verdict(&self) -> Option<Comparison> {
        let (index, _) = self.comparer.marker;
        let configuration = self.view.life.running()?.configuration();
        if index == LogIndex::ZERO || !configuration.contains(self.view.id) {
            return None;
        }

        let found = Comparison::of(index, configuration, |id| self.view.status_of(id));

        // A member forgets its result when it restarts, which must not change the verdict.
        let has_lost = |old: &ComparedMember| {
            found
                .members
                .iter()
                .any(|member| member.id == old.id && member.missing.is_some())
        };
        let is_known = self.comparer.last.as_ref().is_some_and(|last| {
            let is_same = last.compared().eq(found.compared()) && last.verdict == found.verdict;
            last.index == index && (is_same || last.compared().any(has_lost))
        });
        (!is_known).then_some(found)
    }

    /// Whether a result is about this node's current state, and no operator has overruled it.
    fn counts_here(&self, found: &Comparison) -> bool {
        let decided_at = self.comparer.requests.decided_at;
        let differs = found.verdict != Verdict::Equal || found.has_ignored_difference();
        let is_overruled = found.index < decided_at || (found.index == decided_at && differs);
        found.member(self.view.id).is_some() && !is_overruled
    }

    fn record_verdict(&mut self, found: &Comparison) {
        let index = found.index;
        let parts = found.describe_parts();
        let Some(configuration) = self.view.configuration() else {
            return;
        };

        match found.verdict {
            Verdict::Equal => {
                if found.covers_state || found.covers_responses {
                    tracing::info!(%index, "the replicas are equal");
                    self.comparer.agreement_gauge.set_to_current_time();
                } else {
                    tracing::info!(%index, "nothing was compared, because the state machine has no fingerprint, and `compare_responses` is off");
                }

                self.comparer.agreed = index;
                self.end_decision();
                if !found.has_ignored_difference() {
                    self.ports.deliver(ToDelivery::Agreed(index));
                }
                self.record_finding(Finding::AllEqual);
            }
            Verdict::Incomplete => {
                tracing::info!(%index, "no replica differs, but not all voters were compared");

                // Outvoted nodes have a warning of their own. They may also wait for a snapshot, which a leader does
                // not send while it knows of a difference.
                let may_serve =
                    |id| configuration.votes(id) && !self.view.is_outvoted_or_halted(id);
                let covers_serving_voters = found
                    .members
                    .iter()
                    .all(|member| member.missing.is_none() || !may_serve(member.id));
                if covers_serving_voters {
                    self.record_finding(Finding::OthersOutvoted);
                } else if found.confirms(self.view.id, configuration) {
                    self.record_finding(Finding::MajorityEqual);
                }
            }
            Verdict::MinorityDiffers => {
                let minority: Vec<_> = found
                    .compared()
                    .filter(|member| member.is_in_minority)
                    .map(|member| member.id.0)
                    .collect();
                tracing::error!(%index, ?minority, "a minority of the replicas differs in {parts}: that minority does not serve. It may be right, so replace no node, and run `raftctl compare`");

                let is_in_minority = found
                    .member(self.view.id)
                    .is_some_and(|own| own.is_in_minority);
                self.record_difference(Finding::MinorityDiffers {
                    index,
                    is_in_minority,
                });
            }
            Verdict::Tie => {
                tracing::error!(%index, "the replicas differ in {parts}, and no majority agrees: stop the clients that write, replace no node, and run `raftctl compare`");

                let is_disputed = found.disputes_responses(self.view.id, configuration);
                self.record_difference(Finding::Tie { index, is_disputed });
            }
        }
    }

    /// Records a finding with which a difference can begin. Returns whether the finding has changed a note.
    pub(super) fn record_difference(&mut self, finding: Finding) -> bool {
        if self.view.integrity.difference().is_none() {
            self.comparer.differs_since = self.view.now.instant;
        }
        self.record_finding(finding)
    }

    /// Notes that the responses differ between the entries `agreed` and `index`, and that no majority agrees.
    pub(crate) fn on_responses_tied(
        &mut self,
        agreed: LogIndex,
        index: LogIndex,
        is_disputed: bool,
    ) {
        if self.view.has_machine && index > self.comparer.requests.decided_at {
            self.comparer.agreed = self.comparer.agreed.max(agreed);
            self.record_difference(Finding::Tie { index, is_disputed });
        }
    }

    /// Tells the peers why this node is about to stop, so that they can tell the operator.
    pub(crate) fn on_diverged(&mut self, index: LogIndex) {
        self.become_outvoted(index, "its responses differ from the majority's");
        if self.view.has_machine {
            self.send_replica_status();
        }
    }

    /// Takes this node out of service, because its state differs at `index`, which it must have applied.
    pub(super) fn become_outvoted(&mut self, index: LogIndex, why: &str) {
        if self.view.has_machine && self.record_difference(Finding::Outvoted(index)) {
            tracing::error!(%index, "this node no longer serves, because {why}");
            self.record(HistoryKind::Outvoted, self.view.id, why, None);
        }
    }

    /// Lets an outvoted node serve again, unless an operator has decided in the meantime that its state is wrong.
    pub(crate) fn on_responses_agree(&mut self, index: LogIndex) {
        if self.record_finding(Finding::ResponsesAgree(index)) {
            tracing::warn!(%index, "this node serves again, because a majority has the same responses");
        }
    }

    fn log_growth_bytes(&self) -> u64 {
        self.snapshots.growth_bytes(self.memory.applied_bytes())
    }

    pub(super) fn log_growth_while_outvoted(&mut self) {
        let bytes = self.log_growth_bytes();
        if let Some(warning @ HealthWarning::Outvoted { .. }) = self.comparison_warning()
            && bytes >= self.comparer.next_logged_growth_bytes
        {
            self.comparer.next_logged_growth_bytes = bytes.saturating_mul(2);
            tracing::warn!("{warning}");
        }
    }
}
