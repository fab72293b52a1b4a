//! The text that replaces the history until the chat starts: which nodes are missing, and their commands.
//!
//! Invariant: a command is shown completely or not at all. It begins in the first column, so that it can be copied.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Modifier;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Widget};

use super::{DIM, PLAIN, WARN, fit, paragraph};
use crate::tui::app::App;
use crate::tui::majority::join_words;
use crate::tui::shell;
use crate::tui::startup::{Step, Waiting};

const NO_COMMAND: &str = "Use the settings of this node, with another --data folder.";

pub(super) fn draw_waiting(buffer: &mut Buffer, app: &App, waiting: &Waiting, area: Rect) {
    let columns = usize::from(area.width);
    let height = usize::from(area.height);

    let mut explanation = paragraph(&waiting.explanation, PLAIN, columns);
    if waiting.shows_log {
        let line = app.logs.last(1).concat();
        let advice = "This takes longer than usual. F2 shows the log, which ends with:";
        explanation.extend(paragraph(advice, WARN, columns));
        explanation.extend(paragraph(&line, DIM, columns));
    }

    let missing_settings = app.startup.invocation.missing_settings();
    let steps: Vec<_> = waiting
        .steps
        .iter()
        .map(|step| step_rows(step, &missing_settings, columns))
        .collect();
    let rows = if steps.is_empty() {
        fit(explanation, height)
    } else {
        let name_hint = format!(
            "Add {} to choose a name.",
            app.startup.invocation.name_option()
        );
        choose_layout(explanation, &steps, &name_hint, columns, height)
    };
    Paragraph::new(rows).render(area, buffer);
}

/// Returns the most complete text that fits in `height`. A step that is left out appears when an earlier one is done.
fn choose_layout(
    explanation: Vec<Line<'static>>,
    steps: &[Vec<Line<'static>>],
    name_hint: &str,
    columns: usize,
    height: usize,
) -> Vec<Line<'static>> {
    let footnote =
        format!("{name_hint} If a node has run before, use its earlier command instead.");
    let footnote = paragraph(&footnote, DIM, columns);
    let blank = Line::default();

    let mut layouts = Vec::new();
    for count in (1..=steps.len()).rev() {
        let shown = &steps[..count];
        layouts.push(
            [
                Vec::new(),
                explanation.clone(),
                shown.join(&blank),
                footnote.clone(),
            ]
            .join(&blank),
        );
        layouts.push([explanation.clone(), shown.concat(), footnote.clone()].concat());
    }
    for count in (1..=steps.len()).rev() {
        layouts.push([steps[..count].concat(), paragraph(name_hint, DIM, columns)].concat());
    }
    layouts.push(steps[0].clone());

    layouts
        .into_iter()
        .find(|rows| rows.len() <= height)
        .unwrap_or_else(|| {
            let advice = paragraph("Enlarge the window for the command.", WARN, columns);
            fit([advice, explanation].concat(), height)
        })
}

fn step_rows(step: &Step, missing_settings: &[String], columns: usize) -> Vec<Line<'static>> {
    let mut rows = paragraph(&step.instruction, WARN, columns);
    let Some(command) = &step.command else {
        rows.extend(paragraph(NO_COMMAND, PLAIN, columns));
        return rows;
    };

    for row in shell::wrap_command(command, columns) {
        rows.push(Line::styled(row, Modifier::BOLD));
    }

    if !missing_settings.is_empty() {
        let note = format!(
            "That node also needs {}.",
            join_words(missing_settings, "and")
        );
        rows.extend(paragraph(&note, WARN, columns));
    }
    rows
}
