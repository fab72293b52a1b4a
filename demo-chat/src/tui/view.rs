//! Draws the screen: the node's status, the members, the history, the pending messages and the input line.
//!
//! On a small terminal, the least important parts are omitted first. Nothing is drawn outside the terminal's area.

mod header;
mod outbox;
mod overlay;
mod waiting;

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Position, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};

use self::header::{header_line, members_line};
use self::outbox::own_rows;
use self::overlay::draw_overlay;
use self::waiting::draw_waiting;
use super::app::{App, Obstacle};
use super::history::Source;
use super::majority::Majority;
use super::wrap;
use crate::chat::NOBODY;
use crate::remote::Connection;

const BAR: Style = Style::new().fg(Color::Indexed(252)).bg(Color::Indexed(236));
const DIM: Style = Style::new().fg(Color::Indexed(244));
const GOOD: Style = Style::new().fg(Color::Indexed(71));
const WARN: Style = Style::new().fg(Color::Indexed(179));
const BAD: Style = Style::new().fg(Color::Indexed(167));
const PLAIN: Style = Style::new();
/// Colours that are easy to tell apart, and readable on both dark and light backgrounds.
const NAME_COLOURS: [u8; 12] = [38, 107, 71, 169, 178, 69, 141, 203, 37, 208, 173, 132];

const NAME_WIDTH_MAX: usize = 16;
/// While the chat works, the advice about offline voters is shown only on a terminal with this many rows.
const MIN_HEIGHT_FOR_ADVICE: usize = 18;
const HINTS: [&str; 6] = [
    "enter sends",
    "F1 help",
    "ctrl-c quits",
    "PgUp scrolls",
    "F2 logs",
    "↑ earlier lines",
];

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
    let waiting = app.waiting();
    let member_rows = if waiting.is_none() { shown_if(8) } else { 0 };
    let fixed = [1, 3, 7].map(shown_if).iter().sum::<u16>() + member_rows + demo_rows;
    let room = height - usize::from(fixed);
    let mut notice = fit(notice_rows(app, columns), room);
    if notice.is_empty() && height >= 12 {
        notice.push(Line::styled(hints_that_fit(columns), DIM));
    }

    let room = room - notice.len();
    let room_for_verdict = room.saturating_sub(app.own.len().min(1));
    let mut pending = fit(verdict_rows(app, columns, height), room_for_verdict);
    pending.extend(own_rows(app, columns, room - pending.len()));

    let [header, members, demo, history, rule, outbox, input, hints] = Layout::vertical([
        Constraint::Length(shown_if(3)),
        Constraint::Length(member_rows),
        Constraint::Length(demo_rows),
        Constraint::Fill(1),
        Constraint::Length(shown_if(7)),
        Constraint::Length(pending.len() as u16),
        Constraint::Length(shown_if(1)),
        Constraint::Length(notice.len() as u16),
    ])
    .areas(area);

    Paragraph::new(header_line(app, header.width))
        .style(BAR)
        .render(header, buffer);
    if let Some(status) = &app.status {
        Paragraph::new(members_line(status, app, members.width)).render(members, buffer);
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

    match (app.overlay, waiting) {
        (Some(overlay), _) => draw_overlay(buffer, app, overlay, history),
        (None, Some(waiting)) => draw_waiting(buffer, app, &waiting, history),
        (None, None) => draw_history(buffer, app, history),
    }

    if rule.height > 0 {
        let line = "─".repeat(usize::from(rule.width));
        Paragraph::new(line).style(DIM).render(rule, buffer);
        draw_unseen(buffer, app, rule);
    } else {
        draw_unseen(buffer, app, last_row(history));
    }

    Paragraph::new(pending).render(outbox, buffer);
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

    paragraph(notice, WARN, columns)
}

/// While voters are offline, says whether the chat works and what to do.
fn verdict_rows(app: &App, columns: usize, height: usize) -> Vec<Line<'static>> {
    // An overlay needs the rows, and the header still shows a lost majority.
    if app.overlay.is_some() {
        return Vec::new();
    }

    if let Some(refusal) = app.refusal() {
        return paragraph(&refusal.to_string(), BAD, columns);
    }

    let majority = app.status.as_ref().and_then(Majority::of);
    let is_lost = majority.as_ref().is_some_and(|it| it.shortfall() > 0);
    let mut rows = Vec::new();
    let mut advice = app.conditions.advice();
    if let Some(majority) = majority
        && let Some(verdict) = majority.verdict()
    {
        rows = paragraph(&verdict, if is_lost { BAD } else { WARN }, columns);
        // A restart would not help a node that has another secret, for example.
        advice.get_or_insert_with(|| majority.advice(&app.names, app.demo_url.is_some()));
    }

    if let Some(advice) = advice
        && (is_lost || height >= MIN_HEIGHT_FOR_ADVICE)
    {
        rows.extend(paragraph(&advice, PLAIN, columns));
    }
    rows
}

/// Escapes `text`, and wraps it into rows with a margin of one column.
fn paragraph(text: &str, style: Style, columns: usize) -> Vec<Line<'static>> {
    wrap::wrap(&crate::chat::one_line(text), columns.saturating_sub(2))
        .into_iter()
        .map(|row| Line::styled(format!(" {row}"), style))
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
        match &row.entry.source {
            Source::Message { index, from } if row.is_first => {
                if number_width > 0 {
                    spans.push(Span::styled(format!(" {index:>digits$} "), DIM));
                }
                let name = wrap::cut(from, name_width);
                let blanks = name_width - wrap::width(&name) + 1;
                spans.push(Span::raw(" ".repeat(blanks)));
                spans.push(Span::styled(name, name_style(from)));
                spans.push(Span::raw("  "));
            }
            _ => spans.push(Span::raw(" ".repeat(number_width + name_width + 3))),
        }

        let style = match &row.entry.source {
            Source::Message { from, .. } if from != NOBODY => PLAIN,
            _ => DIM,
        };
        spans.push(Span::styled(row.text, style));
        lines.push(Line::from(spans));
    }

    Paragraph::new(lines).render(area, buffer);
}

/// Returns the placeholder text for an empty history.
fn why_empty(app: &App) -> &'static str {
    match app.obstacle() {
        None => "No recent messages.",
        Some(Obstacle::NoMajority(_) | Obstacle::NoLeader) => {
            "The messages appear when the chat works again."
        }
        Some(Obstacle::NotStarted | Obstacle::NoConnection) => "",
    }
}

fn draw_centred(buffer: &mut Buffer, area: Rect, text: &str) {
    let rows = paragraph(text, DIM, usize::from(area.width));
    let rows = fit(rows, usize::from(area.height));

    let above = usize::from(area.height).saturating_sub(rows.len()) / 2;
    let area = Rect {
        y: area.y + above as u16,
        height: area.height - above as u16,
        ..area
    };
    Paragraph::new(rows).centered().render(area, buffer);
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

/// Draws the input line, and returns the position of the cursor.
fn draw_input(buffer: &mut Buffer, app: &App, area: Rect) -> Option<Position> {
    let columns = usize::from(area.width);
    let name = if columns >= 40 {
        format!(
            " {}",
            wrap::cut(&crate::chat::one_line(&app.name), NAME_WIDTH_MAX)
        )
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
