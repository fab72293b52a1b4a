//! Decides the condition of a member, and words it. No other code turns a member's flags into text.
//!
//! Invariants:
//! - Of several problems, the condition names the one to solve first. For example, a rebuild needs disk space.
//! - A member with a warning never has the severity `Ok`, but a warning alone does not change the kind.

use std::time::Duration;

use raft_core::NodeId;
use raft_net::Refusal;

use crate::group::status::mismatch::Mismatch;
use crate::group::view::messages::summary::Obstacle;
use crate::monitoring::{
    ConditionKind as Kind, MemberCondition, MemberReport, Severity, UnhealthyReason,
};
use crate::shared::integrity::Distrust;

/// A member that is behind counts as catching up until its log has not grown for this long.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);
const COMPARE: &str = "run `raftctl compare`";

/// What the reporting node knows about a member, apart from its [`MemberReport`].
#[derive(Default)]
pub(super) struct Evidence<'a> {
    /// The id of the reporting node.
    pub(super) observer: NodeId,
    pub(super) has_leader: bool,
    /// Whether the reporting node is connected to the member. The leader may not be.
    pub(super) is_connected: bool,
    /// The refusal that has ended the reporting node's last attempt to connect.
    pub(super) refusal: Option<&'a Refusal>,
    /// Whether nothing listens at the member's address any more.
    pub(super) is_port_closed: bool,
    /// For how long the member's log has been incomplete without growing.
    pub(super) idle_for: Option<Duration>,
    /// What the member has reported recently.
    pub(super) obstacle: Option<Obstacle>,
}

/// Returns the condition of `member`.
pub(super) fn condition_of(member: &MemberReport, evidence: &Evidence<'_>) -> MemberCondition {
    let diagnosis = mismatch(member, evidence)
        .or_else(|| unreachable(member, evidence))
        .or_else(|| needs_operator(member, evidence))
        .or_else(|| not_serving(member, evidence))
        .unwrap_or_else(|| healthy(member, evidence));

    let has_warning = member.warnings.as_ref().is_some_and(|it| !it.is_empty());
    let severity = if member.unreachable_for.is_some() {
        Severity::Critical
    } else if diagnosis.kind != Kind::Healthy || diagnosis.remedy.is_some() || has_warning {
        Severity::Warning
    } else {
        Severity::Ok
    };

    MemberCondition {
        kind: diagnosis.kind,
        severity,
        label: diagnosis.label,
        text: format!("Node {} {}", member.id, diagnosis.predicate),
        remedy: diagnosis.remedy,
    }
}

/// A condition without the member's id.
struct Diagnosis {
    kind: Kind,
    label: String,
    /// The text after "Node 3".
    predicate: String,
    remedy: Option<String>,
}

impl Diagnosis {
    fn new(kind: Kind, label: impl Into<String>, predicate: impl Into<String>) -> Self {
        Self {
            kind,
            label: label.into(),
            predicate: predicate.into(),
            remedy: None,
        }
    }

    fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }
}

/// A mismatch counts even if the leader still has an older connection, because the next election needs a new one.
fn mismatch(member: &MemberReport, evidence: &Evidence<'_>) -> Option<Diagnosis> {
    let refusal = evidence.refusal?;
    let (kind, label) = match Mismatch::of(refusal)? {
        Mismatch::Secret => (Kind::OtherSecret, "another secret"),
        Mismatch::Certificate => (Kind::CertificateRefused, "certificate refused"),
        Mismatch::User => (Kind::OtherUser, "another user"),
        Mismatch::Release => (Kind::IncompatibleRelease, "incompatible release"),
    };

    // A refusal has the form "cause: remedy".
    let refusal = match refusal {
        Refusal::Certificate { ours, problem } => {
            let owner = if *ours { evidence.observer } else { member.id };
            format!("the certificate of node {owner} {problem}")
        }
        other => other.to_string(),
    };
    let (cause, remedy) = match refusal.rsplit_once(": ") {
        Some((cause, remedy)) => (cause, Some(remedy.to_owned())),
        None => (refusal.as_str(), None),
    };
    let predicate = format!(
        "is running, but node {} cannot connect to it, because {cause}",
        evidence.observer
    );
    Some(Diagnosis {
        remedy,
        ..Diagnosis::new(kind, label, predicate)
    })
}

fn unreachable(member: &MemberReport, evidence: &Evidence<'_>) -> Option<Diagnosis> {
    let time = rounded(member.unreachable_for?);
    if member.is_outvoted {
        let (label, problem) = if member.has_damaged_database {
            ("stopped, damaged", "its database is damaged")
        } else {
            ("stopped, outvoted", "its state differs from the others'")
        };
        let diagnosis = Diagnosis::new(
            Kind::Unreachable,
            label,
            format!("has stopped, and {problem}"),
        );
        return Some(diagnosis.remedy("start it again, and run `raftctl compare`"));
    }

    let with_cause = |cause: &str| {
        Diagnosis::new(
            Kind::Unreachable,
            format!("unreachable for {time}"),
            format!("has been unreachable for {time}{cause}"),
        )
    };
    if evidence.refusal == Some(&Refusal::Joining) {
        let predicate = "is starting, so it restores its state, replays its log or waits to join";
        let diagnosis = Diagnosis::new(Kind::Unreachable, "starting", predicate);
        return Some(diagnosis.remedy("see its log for the progress"));
    }
    if let Some(refusal) = evidence.refusal {
        let cause = format!(". Node {} reports: {refusal}", evidence.observer);
        return Some(with_cause(&cause));
    }
    if evidence.is_port_closed {
        return Some(
            with_cause("").remedy("start it again, and read its log if it does not stay up"),
        );
    }

    Some(match &member.unhealthy {
        Some(UnhealthyReason::NotConnected(why) | UnhealthyReason::Refuses(why)) => {
            if evidence.is_connected {
                with_cause(&format!(". The leader reports: {why}"))
            } else {
                with_cause(&format!(" ({why})")).remedy("check its process and the network")
            }
        }
        _ => with_cause(", although it is connected")
            .remedy("check whether its process is paused, and whether the network drops packets"),
    })
}

/// Returns a problem that does not end without an operator.
fn needs_operator(member: &MemberReport, evidence: &Evidence<'_>) -> Option<Diagnosis> {
    if member.is_outnumbered {
        let predicate = format!("refuses requests, because {}", UnhealthyReason::Outnumbered);
        let diagnosis = Diagnosis::new(Kind::Outnumbered, "refuses requests", predicate);
        return Some(diagnosis.remedy("see its log"));
    }

    let needs_rebuild = member.is_outvoted || member.waits_at_removed_variant;
    if member.is_too_old && !needs_rebuild {
        let predicate = "runs a program that is too old for the cluster";
        let diagnosis = Diagnosis::new(Kind::ProgramTooOld, "program too old", predicate);
        return Some(diagnosis.remedy("start the newer one"));
    }

    if (needs_rebuild || member.unhealthy.is_some())
        && let Some(diagnosis) = lack_of_space(member)
    {
        return Some(diagnosis);
    }

    let is_in_doubt = evidence.obstacle == Some(Obstacle::InDoubt);
    let diagnosis = match Distrust::first(member.is_outvoted, is_in_doubt, member.is_in_minority) {
        Some(Distrust::OutvotedOrHalted) if member.has_damaged_database => {
            let predicate = "has damaged data, and does not serve";
            Diagnosis::new(Kind::Damaged, "damaged", predicate).remedy(COMPARE)
        }
        Some(Distrust::OutvotedOrHalted) => {
            let predicate = "is outvoted, and does not serve";
            Diagnosis::new(Kind::Outvoted, "outvoted", predicate).remedy(COMPARE)
        }
        _ if member.waits_at_removed_variant => {
            let predicate = "waits at a command that the program no longer has";
            Diagnosis::new(Kind::NeedsRebuild, "needs a rebuild", predicate)
                .remedy("run `raftctl compare --trust NODE` with the leader")
        }
        // The snapshot replaces a state that is damaged or differs.
        _ if member.unhealthy == Some(UnhealthyReason::Snapshot) => return None,
        Some(Distrust::InDoubt) => describe_obstacle(Obstacle::InDoubt),
        Some(Distrust::InMinority) if !member.has_damaged_database => {
            Diagnosis::new(Kind::InMinority, "differs", "is in the minority").remedy(COMPARE)
        }
        _ if member.is_damaged => Diagnosis::new(Kind::Damaged, "damaged", "has damaged data")
            .remedy("keep it running, and follow its warning"),
        _ => return None,
    };
    Some(diagnosis)
}

fn lack_of_space(member: &MemberReport) -> Option<Diagnosis> {
    let missing_mib = member
        .details
        .as_ref()?
        .missing_disk_bytes?
        .div_ceil(1 << 20);
    let predicate = "lacks disk space for a snapshot";
    let diagnosis = Diagnosis::new(Kind::NeedsDiskSpace, "needs disk space", predicate);
    Some(diagnosis.remedy(format!("free {missing_mib} MiB or more on its disk")))
}

/// Returns why a member that answers is not healthy.
fn not_serving(member: &MemberReport, evidence: &Evidence<'_>) -> Option<Diagnosis> {
    let reason = member.unhealthy.as_ref()?;
    if let Some(obstacle) = evidence.obstacle {
        return Some(describe_obstacle(obstacle));
    }

    // Nothing arrives while the leader takes the snapshot, or while the member checks it.
    let progress = member.details.as_ref().and_then(|it| it.snapshot_progress);
    let expects_data = *reason != UnhealthyReason::Snapshot
        || progress.is_some_and(|(received, total)| received < total);

    if evidence.is_connected
        && expects_data
        && let Some(idle_for) = evidence.idle_for
        && idle_for >= MAX_IDLE_TIME
    {
        let time = rounded(idle_for);
        let diagnosis = Diagnosis::new(
            Kind::NoProgress,
            format!("no progress for {time}"),
            format!("is connected, but has received nothing of what it lacks for {time}"),
        );
        return Some(
            diagnosis
                .remedy("check its log and its disk, and whether the network drops large packets"),
        );
    }

    if *reason != UnhealthyReason::Snapshot {
        return Some(Diagnosis::new(
            Kind::CatchingUp,
            "catching up",
            "is catching up",
        ));
    }

    let label = match progress {
        Some((received, total)) if total > 0 => {
            format!(
                "snapshot {}%",
                u128::from(received) * 100 / u128::from(total)
            )
        }
        _ => "receiving a snapshot".to_owned(),
    };
    Some(Diagnosis::new(
        Kind::Snapshot,
        label,
        "is receiving a snapshot",
    ))
}

fn describe_obstacle(obstacle: Obstacle) -> Diagnosis {
    match obstacle {
        Obstacle::DatabaseLocked => {
            let predicate = "applies no commands, because it cannot begin a transaction";
            Diagnosis::new(Kind::Stuck, "database locked", predicate)
                .remedy("end the transaction of the program that has locked its database")
        }
        Obstacle::Blocked {
            index: Some(index),
            duration,
        } => Diagnosis::new(
            Kind::Stuck,
            format!("stuck at entry {index}"),
            format!("has been applying entry {index} for {}", rounded(duration)),
        )
        .remedy("wait if that command is slow, and otherwise find out what `apply` waits for"),
        Obstacle::Blocked {
            index: None,
            duration,
        } => {
            let time = rounded(duration);
            Diagnosis::new(
                Kind::Stuck,
                format!("stuck for {time}"),
                format!("has applied nothing for {time}, because its state machine is blocked"),
            )
            .remedy("look for a slow read or snapshot, and check its disk")
        }
        Obstacle::Restoring { duration } => Diagnosis::new(
            Kind::Snapshot,
            "restoring a snapshot",
            format!("has been restoring a snapshot for {}", rounded(duration)),
        ),
        Obstacle::DiskStuck { duration } => {
            let time = rounded(duration);
            Diagnosis::new(
                Kind::NoProgress,
                format!("disk stuck for {time}"),
                format!("has been waiting for a write to its disk for {time}"),
            )
            .remedy("check that disk")
        }
        Obstacle::Converting => Diagnosis::new(
            Kind::Converting,
            "adding checksums",
            "is adding checksums to its database, and serves again afterwards",
        ),
        Obstacle::InDoubt => Diagnosis::new(
            Kind::InDoubt,
            "state in doubt",
            "could not read a part of the log, and serves when a comparison has confirmed its state",
        )
        .remedy("if this lasts, see its log"),
    }
}

fn healthy(member: &MemberReport, evidence: &Evidence<'_>) -> Diagnosis {
    // Only a leader can tell whether a member keeps up.
    let state = if evidence.has_leader {
        "healthy"
    } else {
        "reachable"
    };
    let label = match member.warnings.as_ref().map_or(0, Vec::len) {
        0 => state.to_owned(),
        1 => format!("{state}, 1 warning"),
        count => format!("{state}, {count} warnings"),
    };

    match lack_of_space(member) {
        Some(diagnosis) => Diagnosis {
            kind: Kind::Healthy,
            label,
            ..diagnosis
        },
        None => Diagnosis::new(Kind::Healthy, label, format!("is {state}")),
    }
}

/// Formats a time in the largest unit of which it has at least two.
fn rounded(time: Duration) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    match time.as_secs() {
        seconds if seconds < 2 * MINUTE => format!("{seconds} s"),
        seconds if seconds < 2 * HOUR => format!("{} min", seconds / MINUTE),
        seconds if seconds < 2 * DAY => format!("{} h", seconds / HOUR),
        seconds => format!("{} days", seconds / DAY),
    }
}

#[cfg(test)]
mod tests;
