//! The user's messages that are not in the history: those that wait, have failed or have an unknown outcome.

use ratatui::style::Modifier;
use ratatui::text::{Line, Span};

use super::{BAD, DIM, WARN, fit};
use crate::tui::app::{App, Obstacle, Own, OwnState};
use crate::tui::wrap;

/// The maximum number of the user's pending or failed messages that are listed below the history.
const MAX_OWN_SHOWN: usize = 4;

/// Formats the user's newest messages that are not in the history, in at most `room` rows.
pub(super) fn own_rows(app: &App, columns: usize, room: usize) -> Vec<Line<'static>> {
    let obstacle = app.obstacle();
    let last = |count: usize| {
        let (hidden, shown) = app.own.split_at(app.own.len() - count);
        let mut rows = Vec::new();
        if !hidden.is_empty() {
            rows.push(Line::styled(format!(" … and {} more", hidden.len()), DIM));
        }
        for own in shown {
            rows.extend(own_message_rows(own, obstacle, columns));
        }
        rows
    };

    let most = if app.own.len() <= MAX_OWN_SHOWN {
        app.own.len()
    } else {
        MAX_OWN_SHOWN - 1
    };

    // Show several messages only if they fit in half of the available rows. Otherwise show only the newest.
    let several = (2..=most)
        .rev()
        .map(last)
        .find(|rows| rows.len() <= room / 2);
    let mut rows = several.unwrap_or_else(|| last(most.min(1)));

    if rows.len() > room && most > 1 {
        // Drop the "… and N more" row first.
        rows.remove(0);
    }
    fit(rows, room)
}

/// Formats one of the user's messages: its text, truncated to fit, and its full outcome.
fn own_message_rows(
    Own { text, state, .. }: &Own,
    obstacle: Option<Obstacle>,
    columns: usize,
) -> Vec<Line<'static>> {
    let (mark, what, style) = match state {
        OwnState::Held | OwnState::Sending => (" … ", describe_wait(obstacle), DIM),
        OwnState::Committed(_) => (" … ", "sent".to_owned(), DIM),
        OwnState::Failed(reason) => (" ✗ ", format!("not sent: {reason}"), BAD),
        OwnState::Unknown(reason) => (" ? ", format!("possibly sent: {reason}"), WARN),
    };

    let text: String = text.chars().take(columns).collect();
    let text = wrap::printable(&text).replace('\n', "⏎");
    let room = columns.saturating_sub(wrap::width(mark) + 3);
    let text = wrap::cut(
        &text,
        room.saturating_sub(wrap::width(&what)).max(columns / 4),
    );
    let width = wrap::width(&text);

    let mut spans = vec![
        Span::styled(mark, style),
        Span::styled(text, DIM.add_modifier(Modifier::ITALIC)),
    ];
    let indent = vec![Span::raw(" ".repeat(wrap::width(mark) + width))];

    let mut rows = Vec::new();
    for row in wrap::wrap(&what, room.saturating_sub(width)) {
        spans.push(Span::styled(format!("  {row}"), style));
        rows.push(Line::from(spans));
        spans = indent.clone();
    }
    rows
}

fn describe_wait(obstacle: Option<Obstacle>) -> String {
    let event = match obstacle {
        None => return "sending".to_owned(),
        Some(Obstacle::NotStarted) => "the chat starts",
        Some(Obstacle::NoMajority(1)) => "a node returns",
        Some(Obstacle::NoMajority(count)) => &format!("{count} nodes return"),
        Some(Obstacle::NoLeader) => "there is a leader",
        Some(Obstacle::NoConnection) => "the cluster answers",
    };
    format!("will be sent when {event}")
}
