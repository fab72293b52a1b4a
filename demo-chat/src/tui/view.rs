//! Draws the screen: the node's status, the members, the history, the pending messages and the input line.
//!
//! On a small terminal, the least important parts are omitted first. Nothing is drawn outside the terminal's area.

use raft_actor::{NodeStatus, Phase, Role};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Position, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};

use super::app::{App, Overlay, Own, OwnState};
use super::wrap;
use crate::chat::NOBODY;
use crate::remote::Connection;
use crate::status;

const BAR: Style = Style::new().fg(Color::Indexed(252)).bg(Color::Indexed(236));
const DIM: Style = Style::new().fg(Color::Indexed(244));
const GOOD: Style = Style::new().fg(Color::Indexed(71));
const WARN: Style = Style::new().fg(Color::Indexed(179));
const BAD: Style = Style::new().fg(Color::Indexed(167));
const PLAIN: Style = Style::new();
/// Colours that are easy to tell apart, and readable on both dark and light backgrounds.
const NAME_COLOURS: [u8; 12] = [38, 107, 71, 169, 178, 69, 141, 203, 37, 208, 173, 132];

/// The maximum number of the user's pending or failed messages that are listed below the history.
const MAX_OWN_SHOWN: usize = 4;
const NAME_WIDTH_MAX: usize = 16;
const HINTS: [&str; 6] = [
    "enter sends",
    "F1 help",
    "ctrl-c quits",
    "PgUp scrolls",
    "F2 logs",
    "↑ earlier lines",
];
const HELP: &str = "\
enter          send                   alt-enter      new line
↑ ↓            earlier lines          PgUp PgDn      scroll, as the wheel does
ctrl-u ctrl-k  delete to start/end    ctrl-home/end  oldest, newest message
ctrl-w         delete a word          esc            close, or show the newest
F1 /help       this help              F2             log of this node
/status        state of this node     ctrl-c /quit   stop this node
/members       list the members       /leave         remove this node for good
/remove ID     remove a node          /transfer [ID] change the leader
/promote ID    learner becomes voter  /demote ID     voter becomes learner
/priority ID N prefer it as leader    /add HOST:PORT add a waiting node
//text         send /text             ctrl-l         redraw the screen
ctrl-\\         stop at once, without a shutdown, as kill -9 does

The number on the left is the position of a message in the log, which is the
same on all nodes. Your own messages that are not committed yet are shown below
the others. Hold shift to select text with the mouse, if the terminal allows it.";

/// The beginnings of the lines of [`HELP`] that apply only to a node.
const NODE_COMMANDS: [&str; 4] = ["/members", "/remove", "/promote", "/priority"];

/// The colour of a name, the same on every screen.
fn name_style(name: &str) -> Style {
    if name == NOBODY {
        return DIM;
    }

    // FNV-1a.
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });

    // Use the high bits, because the low bits of this hash are poorly distributed.
    let colour = NAME_COLOURS[((hash >> 32) % NAME_COLOURS.len() as u64) as usize];
    Style::new()
        .fg(Color::Indexed(colour))
        .add_modifier(Modifier::BOLD)
}

/// Draws the whole screen. Returns the position of the cursor, or `None` if it is hidden.
pub(crate) fn draw(buffer: &mut Buffer, app: &mut App) -> Option<Position> {
    let area = buffer.area;
    let height = usize::from(area.height);
    let columns = usize::from(area.width);
    let shown_if = |enough: usize| -> u16 { if height >= enough { 1 } else { 0 } };

    // Errors take as many rows from the history as they need, because their advice comes last.
    let demo_rows = if app.demo_url.is_some() {
        shown_if(9)
    } else {
        0
    };
    let fixed = [1, 3, 7, 8].map(shown_if).iter().sum::<u16>() + demo_rows;
    let room = height - usize::from(fixed);
    let mut notice = fit(notice_rows(app, columns), room);
    if notice.is_empty() && height >= 12 {
        notice.push(Line::styled(hints_that_fit(columns), DIM));
    }
    let own = own_rows(app, columns, room - notice.len());

    let [header, members, demo, history, rule, waiting, input, hints] = Layout::vertical([
        Constraint::Length(shown_if(3)),
        Constraint::Length(shown_if(8)),
        Constraint::Length(demo_rows),
        Constraint::Fill(1),
        Constraint::Length(shown_if(7)),
        Constraint::Length(own.len() as u16),
        Constraint::Length(shown_if(1)),
        Constraint::Length(notice.len() as u16),
    ])
    .areas(area);

    Paragraph::new(header_line(app, header.width))
        .style(BAR)
        .render(header, buffer);
    if let Some(status) = &app.status {
        Paragraph::new(members_line(status, members.width)).render(members, buffer);
    }
    if let Some(Connection::Lost { reason }) = &app.connection {
        let reason = wrap::cut(&format!(" {}", crate::chat::one_line(reason)), columns);
        Paragraph::new(reason).style(WARN).render(members, buffer);
    }

    if let Some(url) = &app.demo_url {
        let line = Line::from(vec![
            Span::raw(" Open "),
            Span::styled(
                url.clone(),
                GOOD.add_modifier(Modifier::BOLD | Modifier::UNDERLINED),
            ),
            Span::raw(" in a browser"),
            Span::styled(" · or try /kill 2 and /restart 2", DIM),
        ]);
        Paragraph::new(line).render(demo, buffer);
    }

    match app.overlay {
        None => draw_history(buffer, app, history),
        Some(overlay) => draw_overlay(buffer, app, overlay, history),
    }

    if rule.height > 0 {
        let line = "─".repeat(usize::from(rule.width));
        Paragraph::new(line).style(DIM).render(rule, buffer);
        draw_unseen(buffer, app, rule);
    } else {
        draw_unseen(buffer, app, last_row(history));
    }

    Paragraph::new(own).render(waiting, buffer);
    Paragraph::new(notice).render(hints, buffer);
    draw_input(buffer, app, input)
}

/// Truncates `rows` to `room` rows. If any are dropped, the last row shows an ellipsis.
fn fit(mut rows: Vec<Line<'static>>, room: usize) -> Vec<Line<'static>> {
    if rows.len() <= room {
        return rows;
    }

    match room {
        0 => {}
        1 => rows[0].push_span("…"),
        _ => rows[room - 1] = Line::styled(" … enlarge the window for more", DIM),
    }
    rows.truncate(room);
    rows
}

/// Wraps the notice about the last key or command into rows. An error with advice may need several.
fn notice_rows(app: &App, columns: usize) -> Vec<Line<'static>> {
    let Some(notice) = &app.notice else {
        return Vec::new();
    };

    wrap::wrap(&crate::chat::one_line(notice), columns.saturating_sub(2))
        .into_iter()
        .map(|row| Line::styled(format!(" {row}"), WARN))
        .collect()
}

/// Joins as many hints as fit in `columns`, starting with the first.
fn hints_that_fit(columns: usize) -> String {
    let mut line = String::new();
    for hint in HINTS {
        let between = if line.is_empty() { " " } else { " · " };
        if wrap::width(&line) + wrap::width(between) + wrap::width(hint) > columns {
            break;
        }
        line = line + between + hint;
    }
    line
}

fn last_row(area: Rect) -> Rect {
    let row = Rect {
        y: area.bottom().saturating_sub(1),
        height: area.height.min(1),
        ..area
    };
    row.intersection(area)
}

/// Builds the header: the user's name, then as many status fields as fit, the most important first.
fn header_line(app: &App, columns: u16) -> Line<'static> {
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
fn members_line(status: &NodeStatus, columns: u16) -> Line<'static> {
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

fn draw_history(buffer: &mut Buffer, app: &mut App, area: Rect) {
    if app.history.is_empty() {
        draw_centred(buffer, area, why_empty(app));
        return;
    }

    let width = usize::from(area.width);
    let digits = app.history.last_index().to_string().len().max(3);
    let number_width = if width >= 50 { digits + 2 } else { 0 };
    let name_width = app
        .history
        .name_width()
        .min(NAME_WIDTH_MAX)
        .min(width / 4)
        .max(1);
    let text_width = width.saturating_sub(number_width + name_width + 3).max(1);
    app.page = (text_width, usize::from(area.height));

    let rows = app.history.visible(text_width, usize::from(area.height));
    // Align the messages to the bottom, so that the newest is next to the input line.
    let above = usize::from(area.height).saturating_sub(rows.len());
    let mut lines = vec![Line::default(); above];
    for row in rows {
        let mut spans = Vec::new();
        if row.is_first {
            if number_width > 0 {
                spans.push(Span::styled(format!(" {:>digits$} ", row.entry.index), DIM));
            }
            let name = wrap::cut(&row.entry.from, name_width);
            let blanks = name_width - wrap::width(&name) + 1;
            spans.push(Span::raw(" ".repeat(blanks)));
            spans.push(Span::styled(name, name_style(&row.entry.from)));
            spans.push(Span::raw("  "));
        } else {
            spans.push(Span::raw(" ".repeat(number_width + name_width + 3)));
        }

        let is_foreign = row.entry.from == NOBODY;
        spans.push(Span::styled(row.text, if is_foreign { DIM } else { PLAIN }));
        lines.push(Line::from(spans));
    }

    Paragraph::new(lines).render(area, buffer);
}

/// Returns the placeholder text for an empty history.
fn why_empty(app: &App) -> Vec<(String, Style)> {
    let Some(status) = &app.status else {
        return match app.connection {
            Some(Connection::Connected { .. }) => vec![("No recent messages.".into(), DIM)],
            _ => Vec::new(),
        };
    };

    match &status.phase {
        Phase::Forming { waiting_for } => {
            let mut lines = vec![
                (
                    "The chat starts when all nodes are connected.".to_owned(),
                    PLAIN,
                ),
                (String::new(), PLAIN),
            ];
            for (id, why) in waiting_for {
                lines.push((format!("node {id}: {}", crate::chat::one_line(why)), WARN));
            }
            lines
        }
        Phase::Running if status.leader.is_none() => vec![
            ("Waiting for a leader.".into(), WARN),
            (
                "The history is shown when a majority of the voters runs.".into(),
                DIM,
            ),
        ],
        Phase::Running if status.applied.0 < status.last.index.0 => {
            vec![("Loading the history…".into(), DIM)]
        }
        Phase::Running => vec![("No messages yet.".into(), DIM)],
        Phase::Leaving | Phase::ShuttingDown | Phase::Failed(_) => Vec::new(),
    }
}

fn draw_centred(buffer: &mut Buffer, area: Rect, lines: Vec<(String, Style)>) {
    let columns = usize::from(area.width).saturating_sub(2);
    let mut rows = Vec::new();
    for (text, style) in lines {
        for row in wrap::wrap(&text, columns) {
            rows.push(Line::styled(row, style).centered());
        }
    }
    let rows = fit(rows, usize::from(area.height));

    let above = usize::from(area.height).saturating_sub(rows.len()) / 2;
    let area = Rect {
        y: area.y + above as u16,
        height: area.height - above as u16,
        ..area
    };
    Paragraph::new(rows).render(area, buffer);
}

fn draw_overlay(buffer: &mut Buffer, app: &App, overlay: Overlay, area: Rect) {
    let columns = usize::from(area.width).saturating_sub(2);
    let height = usize::from(area.height).saturating_sub(1);

    let (title, lines) = match overlay {
        Overlay::Help if app.connection.is_some() => {
            let is_for_nodes = |line: &str| NODE_COMMANDS.iter().any(|name| line.starts_with(name));
            let lines = HELP
                .lines()
                .filter(|line| !is_for_nodes(line))
                .map(|line| line.replace("this node", "this chat"))
                .collect();
            ("help", lines)
        }
        Overlay::Status if app.connection.is_some() => (
            "status",
            app.connection.iter().map(Connection::to_string).collect(),
        ),
        Overlay::Help => ("help", HELP.lines().map(str::to_owned).collect()),
        Overlay::Status => (
            "status",
            app.status.as_ref().map(status::text).unwrap_or_default(),
        ),
        Overlay::Members => ("members", app.members.clone()),
        Overlay::Logs => ("logs", app.logs.last(height)),
    };

    let mut rows = Vec::new();
    for line in lines {
        rows.extend(wrap::wrap(&crate::chat::one_line(&line), columns));
    }

    // If the text does not fit, show the end of the logs, but the beginning of any other overlay.
    let skip = if overlay == Overlay::Logs {
        rows.len().saturating_sub(height)
    } else {
        0
    };

    let title = Line::styled(format!(" {title} · esc closes"), WARN);
    let rows = rows
        .into_iter()
        .skip(skip)
        .map(|row| Line::raw(format!(" {row}")));
    let lines = fit(
        std::iter::once(title).chain(rows).collect(),
        usize::from(area.height),
    );
    Paragraph::new(lines).render(area, buffer);
}

/// While the history is scrolled up, draws an indicator with the number of new messages below.
fn draw_unseen(buffer: &mut Buffer, app: &App, row: Rect) {
    let text = match app.history.unseen() {
        Some(0) => " ↓ more below ".to_owned(),
        Some(new) => format!(" ↓ {new} new below "),
        None => return,
    };

    let width = (wrap::width(&text) as u16).min(row.width);
    let x = row.right().saturating_sub(width + 1).max(row.x);
    let area = Rect { x, width, ..row }.intersection(row);
    let style = WARN.add_modifier(Modifier::REVERSED);
    Paragraph::new(text).style(style).render(area, buffer);
}

/// Formats the user's newest messages that are not in the history, in at most `room` rows.
fn own_rows(app: &App, columns: usize, room: usize) -> Vec<Line<'static>> {
    let last = |count: usize| {
        let (hidden, shown) = app.own.split_at(app.own.len() - count);
        let mut rows = Vec::new();
        if !hidden.is_empty() {
            rows.push(Line::styled(format!(" … and {} more", hidden.len()), DIM));
        }
        for own in shown {
            rows.extend(own_message_rows(own, columns));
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
fn own_message_rows(Own { text, state, .. }: &Own, columns: usize) -> Vec<Line<'static>> {
    let (mark, what, style) = match state {
        OwnState::Sending | OwnState::Committed(_) => (" … ", "sending".to_owned(), DIM),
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

/// Draws the input line, and returns the position of the cursor.
fn draw_input(buffer: &mut Buffer, app: &App, area: Rect) -> Option<Position> {
    let columns = usize::from(area.width);
    let name = if columns >= 40 {
        format!(" {}", app.name)
    } else {
        String::new()
    };
    let prompt = Span::styled(name.clone(), name_style(&app.name));
    let prompt_width = wrap::width(&name) + 3;

    let room = columns.saturating_sub(prompt_width + 1).max(1);
    let (text, cursor) = app.input.window(room);
    let line = Line::from(vec![prompt, Span::styled(" › ", DIM), Span::raw(text)]);
    Paragraph::new(line).render(area, buffer);

    if area.is_empty() || app.is_ending {
        return None;
    }
    let x = area.x.saturating_add((prompt_width + cursor) as u16);
    Some(Position::new(x.min(area.right() - 1), area.y))
}
