//! The first two rows of the screen: the state of this node, and the members.

use raft_actor::{NodeStatus, Phase, Role};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::{BAD, DIM, GOOD, PLAIN, WARN, name_style};
use crate::remote::Connection;
use crate::tui::app::App;
use crate::tui::wrap;

/// Builds the header: the user's name, then as many status fields as fit, the most important first.
pub(super) fn header_line(app: &App, columns: u16) -> Line<'static> {
    let columns = usize::from(columns);
    let name = wrap::cut(&app.name, columns.saturating_sub(2));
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
        (Phase::Forming { waiting_for }, ..) => {
            let ids: Vec<_> = waiting_for.iter().map(|(id, _)| id.to_string()).collect();
            let nodes = if ids.len() == 1 { "node" } else { "nodes" };
            (format!("waiting for {nodes} {}", ids.join(", ")), WARN)
        }
        (Phase::Failed(failure), ..) => (format!("failed: {failure}"), BAD),
        (Phase::Leaving, ..) => ("leaving…".into(), WARN),
        (Phase::ShuttingDown, ..) => ("shutting down…".into(), WARN),
        (Phase::Running, Role::Leader, _) => ("★ leader".into(), GOOD),
        (Phase::Running, _, Some(leader)) => (format!("follower of node {leader}"), PLAIN),
        (Phase::Running, Role::Follower, None) => ("waiting for a leader".into(), WARN),
        (Phase::Running, role, None) => (format!("{role}, no leader"), WARN),
    };

    vec![
        state,
        (format!("term {}", status.term), DIM),
        (format!("commit {}", status.commit), DIM),
        (format!("applied {}", status.applied), DIM),
    ]
}

/// Lists all members on one line, with as much detail as fits in `columns`.
pub(super) fn members_line(status: &NodeStatus, columns: u16) -> Line<'static> {
    let line = |detail: u8| {
        let mut spans = vec![Span::raw(" ")];
        for member in &status.members {
            let (dot, style) = if member.connected {
                ("●", GOOD)
            } else {
                ("○", BAD)
            };
            spans.push(Span::styled(dot, style));
            let word = if detail > 0 { " node " } else { "" };
            spans.push(Span::raw(format!("{word}{}", member.id)));

            if detail > 1 {
                spans.push(Span::styled(format!(" {}", member.address), DIM));
            }
            if status.leader == Some(member.id) {
                spans.push(Span::styled(if detail > 0 { " ★" } else { "★" }, WARN));
            }
            if member.id == status.id && detail > 0 {
                spans.push(Span::styled(" (this one)", DIM));
            }
            spans.push(Span::raw(if detail > 0 { "   " } else { " " }));
        }
        Line::from(spans)
    };

    let fits = |line: &Line<'_>| line.width() <= usize::from(columns) + 3;
    [2, 1]
        .into_iter()
        .map(line)
        .find(fits)
        .unwrap_or_else(|| line(0))
}
