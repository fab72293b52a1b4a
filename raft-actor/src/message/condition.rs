//! What an operator is told about one member: its condition in words, and the remedy.

use std::fmt;

use crate::monitoring::{HealthWarning, WarningUrgency};

/// The condition of a member in a [`MemberReport`](crate::monitoring::MemberReport). `raftctl`, the dashboard and the
/// chat all show these words. If a member has several problems, this is the one to solve first.
///
/// The texts are for people, and can change. [`Display`](fmt::Display) gives the text and the remedy as one sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberCondition {
    /// The condition for programs.
    pub kind: ConditionKind,
    /// How bad the condition is. It is never [`Severity::Ok`] while the member is known to have a warning.
    pub severity: Severity,
    /// A few words for a table, such as `unreachable for 5 s`.
    pub label: String,
    /// What is the case, such as `Node 3 is outvoted, and does not serve`.
    pub text: String,
    /// What to do, such as ``run `raftctl compare` ``. It is `None` if nothing is needed, or if the text includes it.
    pub remedy: Option<String>,
}

impl fmt::Display for MemberCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}: {remedy}.", self.text),
            None => write!(f, "{}.", self.text),
        }
    }
}

/// The kind of a [`MemberCondition`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConditionKind {
    /// The member answers and is up to date. It can still have warnings.
    #[default]
    Healthy,
    /// The member is not connected, or does not answer.
    Unreachable,
    /// The member runs, but it and the reporting node do not accept each other's cluster secret.
    OtherSecret,
    /// The member runs, but it or the reporting node refuses the other's certificate.
    CertificateRefused,
    /// The member runs as another user than the reporting node, and they have no credentials.
    OtherUser,
    /// The member runs a release that cannot connect to that of the reporting node.
    IncompatibleRelease,
    /// The member refuses requests, because most of its listed nodes belong to another cluster.
    Outnumbered,
    /// The member's state is [outvoted](HealthWarning::Outvoted).
    Outvoted,
    /// A majority of the voters has another state than the member.
    InMinority,
    /// The member does not serve until a comparison has confirmed its state.
    InDoubt,
    /// The member's log, snapshot or database is damaged.
    Damaged,
    /// The member waits at a command that its program no longer has.
    NeedsRebuild,
    /// The member's program lacks a version or a command that the cluster uses.
    ProgramTooOld,
    /// The member does not serve, and has too little disk space for the snapshot that it needs.
    NeedsDiskSpace,
    /// The member is receiving or restoring a snapshot.
    Snapshot,
    /// The member is adding checksums to its database.
    Converting,
    /// The member's state machine is blocked, for example by a command that does not return.
    Stuck,
    /// The member is connected, but its log is incomplete and does not grow, or its disk does not finish a write.
    NoProgress,
    /// The member lacks entries, or has not applied them.
    CatchingUp,
}

/// How bad a [`MemberCondition`] is. The worst value sorts last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// Nothing needs attention.
    #[default]
    Ok,
    /// The member does not serve, or has a warning.
    Warning,
    /// The member cannot be reached.
    Critical,
}

impl Severity {
    /// Returns `ok`, `warning` or `critical`, as in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A [`HealthWarning`] that a member has reported. It has no fields of its own, because the member can run a later
/// release with further warnings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberWarning {
    /// The [name](HealthWarning::kind) of the warning, such as `LogFillsDisk`.
    pub kind: String,
    /// How soon an operator should act.
    pub urgency: WarningUrgency,
    /// The description for people. In it, "this node" is the member.
    pub text: String,
}

impl From<&HealthWarning> for MemberWarning {
    fn from(warning: &HealthWarning) -> Self {
        Self {
            kind: warning.kind().to_owned(),
            urgency: warning.urgency(),
            text: warning.to_string(),
        }
    }
}
