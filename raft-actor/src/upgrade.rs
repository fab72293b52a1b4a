//! Switching the cluster to newer versions of the state machine and of the library's own rules.
//!
//! While a cluster is upgraded node by node, its nodes run different programs, and all must compute the same from the
//! log. So what they compute changes only after an entry of the log, the *switch*. The leader writes it when every
//! member is connected and has announced in the handshake that it supports the new versions.
//!
//! Invariants:
//! - A member that is not connected to the leader does not count as supporting newer versions: it may just be restarted
//!   with the older program.
//! - Versions never go down.
//! - Programs of the first release would misread what follows a switch. So a switch is never sent to them, even before
//!   it is applied here. Without it, their logs accept no later entries.

use std::time::{Duration, Instant};

use raft_core::{Entry, EntryKind, LogIndex, Message, NodeId, OpenMessage, Role, Term};
use raft_net::Abilities;

use crate::ledger::ApplyProgress;
use crate::ledger::{LIBRARY_VERSION, Versions};
use crate::view::{GroupView, Lifecycle};
use crate::{Health, NotReady};

/// How often a leader checks whether all members support newer versions.
const CHECK: Duration = Duration::from_millis(100);

/// Asks which versions the cluster uses, and which members prevent a switch to newer ones. Each node responds for
/// itself, with a [`VersionStatus`].
///
/// There are two versions: that of your state machine ([`supported_version`](crate::StateMachine::supported_version)),
/// and that of the library's own rules for replicated data. For both, all nodes switch at the same log entry.
#[derive(Clone, Copy, Debug, actix::Message)]
#[rtype(result = "VersionStatus")]
pub struct GetVersions;

/// The response to [`GetVersions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionStatus {
    /// The current version of the state machine, as of the last log entry that this node has applied. You can safely
    /// propose commands of this version: even a node that is behind switches to it before applying them.
    pub machine: u32,
    /// The current library version. It identifies the rules by which this library encodes and applies replicated data,
    /// and is not the version of the crate. From version 1 on, commands, responses and snapshots encode `Some(None)`
    /// differently from `None`.
    pub library: u32,
    /// The highest version of the state machine that this program [supports](crate::StateMachine::supported_version).
    pub supported_machine: u32,
    /// The highest [library version](Self::library) that this program supports.
    pub supported_library: u32,
    /// The other members that do not support the versions of this program, or are not connected to this node. Once the
    /// leader's list is empty, the leader can switch the cluster to the versions that it supports.
    pub missing: Vec<NodeId>,
    /// Whether this node switches the cluster to newer versions while it is the leader; see
    /// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) and [`AllowUpgrade`].
    pub automatic: bool,
    /// Whether this program is too old for the current versions. The node then applies no further commands until it is
    /// started with a newer program.
    pub waits_for_program: bool,
}

/// Allows this node to switch the cluster to newer versions while it is the leader, even if
/// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is off. This lasts until the node is restarted. Send
/// it to all nodes, because any of them can become the leader.
#[derive(Clone, Copy, Debug, actix::Message)]
#[rtype(result = "()")]
pub struct AllowUpgrade;

/// The content of a log entry that switches the cluster to newer versions, for tools that read a log.
/// For all other [`EntryKind::Command`] entries, use [`LogEntryData`](crate::LogEntryData).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionSwitch {
    /// The new version of the state machine. It has no effect if a higher one is already in use.
    pub machine: u32,
    /// The new [library version](VersionStatus::library). It has no effect if a higher one is already in use.
    pub library: u32,
}

impl VersionSwitch {
    /// Decodes the data of a log entry of kind [`EntryKind::Command`]. Returns the [log
    /// time](crate::EntryContext::log_time_ms) of the entry, in milliseconds, and the new versions, or `None` if the
    /// entry does not switch versions.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<(u64, Self)> {
        let (time_ms, Versions { library, machine }) = Versions::parse(data)?;
        Some((time_ms, Self { machine, library }))
    }
}

/// The state of switches on one node.
pub(crate) struct Upgrade {
    automatic: bool,
    /// The last switch that this node has written, and the term in which it did.
    written: Option<(Term, Versions)>,
    next_check: Option<Instant>,
    /// The term that this node leads, and the commit index when it first checked the versions in this term.
    log_known_to: Option<(Term, LogIndex)>,
    /// The versions that were in use at the last check.
    used: Versions,
}

/// What a leader does next.
pub(crate) enum UpgradeAction {
    /// It switches the cluster to these versions.
    Switch(Versions),
    /// Its own program is too old, so it transfers the leadership to this node, whose program is newer.
    Transfer { to: NodeId },
}

impl Upgrade {
    pub(crate) fn new(config: &crate::Config) -> Self {
        Self {
            automatic: config.automatic_upgrade,
            written: None,
            next_check: None,
            log_known_to: None,
            used: Versions::default(),
        }
    }

    pub(crate) fn allow(&mut self) {
        tracing::info!("this node may switch the cluster to newer versions while it leads");
        self.automatic = true;
    }

    /// Notes which versions are in use. Returns whether they have changed.
    pub(crate) fn uses(&mut self, versions: Versions) -> bool {
        std::mem::replace(&mut self.used, versions) != versions
    }

    /// Whether the cluster has switched, so that programs of the first release are too old for it.
    pub(crate) fn has_switched(&self) -> bool {
        self.used != Versions::default()
    }

    /// Checks whether the cluster can switch to newer versions. `supported_by` returns what a peer supports.
    pub(crate) fn next<L>(
        &mut self,
        view: &GroupView<L>,
        progress: &ApplyProgress,
        supported_by: impl Fn(NodeId) -> Versions,
    ) -> Option<UpgradeAction> {
        if !progress.waits_for_program && progress.supported == progress.versions {
            return None;
        }
        let Lifecycle::Running(raft) = &view.life else {
            return None;
        };
        let now = view.now.instant;
        if raft.role() != Role::Leader || self.next_check.is_some_and(|next| now < next) {
            return None;
        }
        self.next_check = Some(now + CHECK);
        let term = raft.term();
        if raft.change_is_under_way() {
            return None;
        }
        // Before this leader has applied what earlier leaders committed, it does not know whether they have switched.
        let known_to = match self.log_known_to {
            Some((known, index)) if known == term => index,
            _ => raft.commit(),
        };
        self.log_known_to = Some((term, known_to));
        if progress.index < known_to {
            return None;
        }
        let configuration = raft.configuration();
        if progress.waits_for_program {
            // This leader applies nothing more, so it would leave all proposals unanswered.
            let newer = |id: &NodeId| {
                let theirs = supported_by(*id);
                theirs != progress.supported && theirs.support(progress.supported)
            };
            let to = configuration.voters.iter().copied().find(newer)?;
            return Some(UpgradeAction::Transfer { to });
        }
        let members = configuration.members().into_iter();
        let others = members.filter(|id| *id != view.id);
        let all = others.fold(progress.supported, |all, id| all.min(supported_by(id)));
        let to = progress.versions.max(all);
        let is_new = to != progress.versions && self.written != Some((term, to));
        (self.automatic && is_new).then_some(UpgradeAction::Switch(to))
    }

    /// The switch is in this leader's log.
    pub(crate) fn written(&mut self, term: Term, to: Versions) {
        self.written = Some((term, to));
    }

    pub(crate) fn status<L>(
        &self,
        view: &GroupView<L>,
        progress: &ApplyProgress,
        supported_by: impl Fn(NodeId) -> Versions,
    ) -> VersionStatus {
        let members = view.raft().map(|raft| raft.configuration().members());
        let others = members.into_iter().flatten().filter(|id| *id != view.id);
        let is_missing = |id: &NodeId| !supported_by(*id).support(progress.supported);
        VersionStatus {
            machine: progress.versions.machine,
            library: progress.versions.library,
            supported_machine: progress.supported.machine,
            supported_library: progress.supported.library,
            missing: others.filter(is_missing).collect(),
            automatic: self.automatic,
            waits_for_program: progress.waits_for_program,
        }
    }
}

/// Whether the message has an entry that switches versions.
pub(crate) fn has_switch(message: &Message) -> bool {
    let Message::Open(OpenMessage::AppendEntries(append)) = message else {
        return false;
    };
    let is_switch = |entry: &Entry| {
        entry.kind == EntryKind::Command && VersionSwitch::decode(&entry.data).is_some()
    };
    append.entries.iter().any(is_switch)
}

/// The versions that a node with these abilities supports.
pub(crate) fn supported(abilities: Abilities) -> Versions {
    if abilities.has(Abilities::VERSION_SWITCH) {
        Versions {
            library: LIBRARY_VERSION,
            machine: abilities.machine_version,
        }
    } else {
        Versions::default()
    }
}

impl Versions {
    /// Adds these versions to the abilities that this node sends to its peers.
    pub(crate) fn tell(self, abilities: &mut Abilities) {
        abilities.features |= Abilities::VERSION_SWITCH;
        abilities.machine_version = self.machine;
    }
}

impl Health {
    /// The health of a node whose program does not support the current versions. It is never ready, even with few
    /// unapplied entries, because it applies nothing more.
    pub(crate) fn without_program(self, unapplied: u64) -> Self {
        let why = self.why.unwrap_or(NotReady::Lagging { unapplied });
        Self {
            ready: false,
            why: Some(why),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::{AppendEntries, LogId};

    use super::*;

    #[test]
    fn a_switch_is_found_anywhere_in_a_message() {
        let switch = Versions {
            library: 1,
            machine: 0,
        };
        let switch = switch.switch(5);
        let plain = crate::ledger::Request::Plain {
            command: Bytes::from_static(b"x"),
        };
        let mut command = Vec::new();
        plain.encode_into(5, &mut command);
        let message = |data: &[&Bytes]| {
            let entries = data.iter().zip(1..).map(|(data, index)| {
                Entry::new(
                    Term(1),
                    LogIndex(index),
                    EntryKind::Command,
                    Bytes::clone(data),
                )
            });
            Message::Open(OpenMessage::AppendEntries(AppendEntries {
                term: Term(1),
                prev: LogId::ZERO,
                entries: entries.collect(),
                commit: LogIndex(0),
            }))
        };
        let command = Bytes::from(command);
        assert!(!has_switch(&message(&[])));
        assert!(!has_switch(&message(&[&command, &command])));
        assert!(has_switch(&message(&[&command, &switch, &command])));
    }
}
