//! The first two rows of the screen: the state of this node, and the members.

use raft_actor::members::{MemberRole, MemberStatus, Role};
use raft_actor::monitoring::{NodeStatus, Phase};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::{BAD, DIM, GOOD, PLAIN, WARN, name_style};
use crate::chat::one_line;
use crate::remote::Connection;
use crate::tui::app::{App, Obstacle};
use crate::tui::wrap;

/// The maximum width of a name in the short list of members, in columns.
const MAX_SHORT_NAME_WIDTH: usize = 8;

/// Builds the header: the user's name, then as many status fields as fit, the most important first.
pub(super) fn header_line(app: &App, columns: u16) -> Line<'static> {
    let columns = usize::from(columns);
    let name = wrap::cut(&one_line(&app.name), columns / 3);
    let mut spans = vec![
        Span::raw(" "),
        Span::styled(name.clone(), name_style(&app.name)),
    ];

    let mut used = 1 + wrap::width(&name);
    for (text, style) in facts(app) {
        let text = format!("  {text}");
        if used + wrap::width(&text) < columns {
            used += wrap::width(&text);
            spans.push(Span::styled(text, style));
        } else if spans.len() == 2 {
            spans.push(Span::styled(
                wrap::cut(&text, columns.saturating_sub(used)),
                style,
            ));
            break;
        }
    }
    Line::from(spans)
}

fn facts(app: &App) -> Vec<(String, Style)> {
    if let Some(waiting) = app.waiting()
        && !app.is_ending
    {
        return vec![(waiting.state, WARN)];
    }

    let Some(status) = &app.status else {
        return vec![match &app.connection {
            None => ("starting".into(), WARN),
            Some(Connection::Lost { .. }) => {
                ("no connection to the cluster, trying again…".into(), BAD)
            }
            Some(connection @ Connection::Connected { .. }) => (connection.to_string(), GOOD),
            Some(connection) => (format!("{connection}…"), WARN),
        }];
    };

    let state = match (&status.phase, status.role, status.leader) {
        _ if app.is_ending => ("shutting down…".into(), WARN),
        (Phase::Failed(failure), ..) => (format!("failed: {failure}"), BAD),
        (Phase::Leaving, ..) => ("leaving…".into(), WARN),
        (Phase::ShuttingDown, ..) => ("shutting down…".into(), WARN),
        _ if matches!(app.obstacle(), Some(Obstacle::NoMajority(_))) => ("no majority".into(), BAD),
        (Phase::Running, Role::Leader, _) => ("★ leader".into(), GOOD),
        (Phase::Running, _, Some(leader)) => {
            let leader = app.names.describe(leader);
            if status.configuration.votes(status.id) {
                (format!("follower of {leader}"), PLAIN)
            } else {
                (format!("learner, led by {leader}"), PLAIN)
            }
        }
        _ => ("waiting for a leader".into(), WARN),
    };

    vec![
        state,
        (format!("term {}", status.term), DIM),
        (format!("commit {}", status.commit), DIM),
        (format!("applied {}", status.applied), DIM),
    ]
}

/// How much the list of members says about each member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    /// `●2★`
    Id,
    /// `●2 bob★`
    Name,
    /// Also the word `learner`.
    Role,
    /// `● bob (node 2) ★`, with the word `learner`, and `offline` or the member's condition.
    Words,
    /// Also the address, and which member is this node.
    Address,
}

/// Lists all members on one line, with as much detail as fits in `columns`.
pub(super) fn members_line(status: &NodeStatus, app: &App, columns: u16) -> Line<'static> {
    let line = |detail| {
        let gap = if detail >= Detail::Words { "   " } else { " " };
        let mut line = Line::default();
        for member in &status.members {
            line.push_span(if line.spans.is_empty() { " " } else { gap });
            line.extend(member_spans(member, status, app, detail));
        }
        line
    };

    [Detail::Address, Detail::Words, Detail::Role, Detail::Name]
        .into_iter()
        .map(line)
        .find(|line| line.width() <= usize::from(columns))
        .unwrap_or_else(|| line(Detail::Id))
}

fn member_spans(
    member: &MemberStatus,
    status: &NodeStatus,
    app: &App,
    detail: Detail,
) -> Vec<Span<'static>> {
    let id = member.id;
    let names = &app.names;
    let condition = app.conditions.label(id);
    let has_words = detail >= Detail::Words;

    let dot = if member.connected {
        Span::styled("●", if condition.is_some() { WARN } else { GOOD })
    } else {
        Span::styled("○", BAD)
    };
    let label = match (detail, names.get(id)) {
        (Detail::Words | Detail::Address, _) => format!(" {}", names.describe(id)),
        (Detail::Name | Detail::Role, Some(name)) => {
            format!("{id} {}", wrap::cut(name, MAX_SHORT_NAME_WIDTH))
        }
        _ => id.to_string(),
    };
    let mut spans = vec![dot, Span::raw(label)];

    if detail == Detail::Address {
        spans.push(Span::styled(format!(" {}", one_line(&member.address)), DIM));
    }
    if status.leader == Some(id) {
        spans.push(Span::styled(if has_words { " ★" } else { "★" }, WARN));
    }
    if detail >= Detail::Role
        && matches!(
            member.role,
            Some(MemberRole::Learner | MemberRole::Joining { .. })
        )
    {
        spans.push(Span::styled(" learner", DIM));
    }
    if has_words && let Some(condition) = condition {
        spans.push(Span::styled(format!(" {condition}"), WARN));
    } else if has_words && !member.connected {
        spans.push(Span::styled(" offline", BAD));
    }
    if detail == Detail::Address && id == status.id {
        spans.push(Span::styled(" (this one)", DIM));
    }
    spans
}
