//! Which problem a condition names if a member has several, and the causes that need another machine or user.

use super::*;
use crate::members::MemberRole;
use crate::monitoring::{MemberDetails, MemberWarning, WarningUrgency};

fn member(change: impl FnOnce(&mut MemberReport)) -> MemberReport {
    let mut member = MemberReport {
        id: NodeId(3),
        address: String::new(),
        labels: [].into(),
        role: MemberRole::Voter,
        priority: 0,
        condition: MemberCondition::default(),
        warnings: Some(Vec::new()),
        unhealthy: Some(UnhealthyReason::Behind(1)),
        is_damaged: false,
        has_damaged_database: false,
        is_too_old: false,
        missing_variants: Vec::new(),
        waits_at_removed_variant: false,
        is_outvoted: false,
        is_in_minority: false,
        is_outnumbered: false,
        unreachable_for: None,
        lag: None,
        round_trip: None,
        library_version: None,
        machine_version: None,
        details: None,
    };
    change(&mut member);
    member
}

fn details() -> MemberDetails {
    MemberDetails {
        age: Duration::ZERO,
        url: None,
        applied: crate::LogIndex::ZERO,
        disk_sync: None,
        snapshot_progress: None,
        missing_disk_bytes: None,
        secret_fingerprints: Vec::new(),
        latency: Vec::new(),
    }
}

fn without_space(mut member: MemberReport) -> MemberReport {
    member.details = Some(MemberDetails {
        missing_disk_bytes: Some(1),
        ..details()
    });
    member
}

fn connected() -> Evidence<'static> {
    Evidence {
        observer: NodeId(1),
        has_leader: true,
        is_connected: true,
        ..Evidence::default()
    }
}

#[test]
fn a_lack_of_space_is_named_before_a_rebuild_that_needs_it() {
    let outvoted = member(|it| it.is_outvoted = true);
    let waiting = member(|it| {
        it.waits_at_removed_variant = true;
        it.is_too_old = true;
    });

    for (member, label) in [(outvoted, "outvoted"), (waiting, "needs a rebuild")] {
        assert_eq!(condition_of(&member, &connected()).label, label);

        let condition = condition_of(&without_space(member), &connected());
        assert_eq!(condition.label, "needs disk space");
        assert_eq!(
            condition.to_string(),
            "Node 3 lacks disk space for a snapshot: free 1 MiB or more on its disk."
        );
    }
}

#[test]
fn a_member_that_has_stopped_applying_because_of_damage_is_not_called_outvoted() {
    let mut damaged = member(|it| {
        it.is_damaged = true;
        it.is_outvoted = true;
    });
    assert_eq!(condition_of(&damaged, &connected()).label, "outvoted");

    damaged.has_damaged_database = true;
    assert_eq!(condition_of(&damaged, &connected()).label, "damaged");

    damaged.unreachable_for = Some(Duration::ZERO);
    assert_eq!(
        condition_of(&damaged, &connected()).label,
        "stopped, damaged"
    );
}

#[test]
fn a_warning_changes_the_severity_of_a_healthy_member_but_not_the_kind() {
    let mut healthy = member(|it| it.unhealthy = None);
    assert_eq!(condition_of(&healthy, &connected()).severity, Severity::Ok);

    healthy.warnings = Some(vec![MemberWarning {
        kind: "LowDiskSpace".to_owned(),
        urgency: WarningUrgency::Today,
        text: String::new(),
    }]);
    for member in [healthy.clone(), without_space(healthy)] {
        let condition = condition_of(&member, &connected());
        assert_eq!(condition.kind, Kind::Healthy);
        assert_eq!(condition.severity, Severity::Warning);
    }
}

#[test]
fn a_refusal_is_named_with_its_own_remedy() {
    let too_old = Refusal::Other {
        number: Refusal::PROGRAM_TOO_OLD,
        text: "it is old: upgrade it".to_owned(),
    };
    let wrong_address = Refusal::NotMe {
        asked: NodeId(3),
        am: NodeId(4),
    };
    let missing = member(|it| it.unreachable_for = Some(Duration::from_mins(3)));

    for (refusal, kind, sentence) in [
        (
            too_old,
            Kind::IncompatibleRelease,
            "Node 3 is running, but node 1 cannot connect to it, because it is old: upgrade it.",
        ),
        (
            wrong_address,
            Kind::Unreachable,
            "Node 3 has been unreachable for 3 min. Node 1 reports: a connection to node 3 has reached node 4: check the \
             address of node 3.",
        ),
    ] {
        let evidence = Evidence {
            refusal: Some(&refusal),
            is_connected: false,
            ..connected()
        };
        let condition = condition_of(&missing, &evidence);
        assert_eq!(condition.kind, kind);
        assert_eq!(condition.to_string(), sentence);
    }
}

#[test]
fn a_member_whose_log_does_not_grow_is_not_catching_up() {
    for (seconds, label) in [(4, "catching up"), (20, "no progress for 20 s")] {
        let evidence = Evidence {
            idle_for: Some(Duration::from_secs(seconds)),
            ..connected()
        };
        assert_eq!(condition_of(&member(|_| ()), &evidence).label, label);
    }
}

#[test]
fn a_member_without_a_connection_is_not_called_connected() {
    let evidence = Evidence {
        idle_for: Some(Duration::from_secs(20)),
        is_connected: false,
        ..connected()
    };
    let condition = condition_of(&member(|_| ()), &evidence);
    assert_eq!(condition.kind, Kind::CatchingUp);
}

#[test]
fn a_snapshot_makes_no_progress_only_during_its_transfer() {
    let evidence = Evidence {
        idle_for: Some(Duration::from_secs(20)),
        ..connected()
    };

    for (progress, label) in [
        (None, "receiving a snapshot"),
        (Some((1, 2)), "no progress for 20 s"),
        (Some((2, 2)), "snapshot 100%"),
    ] {
        let receiver = member(|it| {
            it.unhealthy = Some(UnhealthyReason::Snapshot);
            it.details = Some(MemberDetails {
                snapshot_progress: progress,
                ..details()
            });
        });
        assert_eq!(condition_of(&receiver, &evidence).label, label);
    }
}
