//! The panels that replace the history: the help, the status, the members and the log.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Widget};

use super::{WARN, fit};
use crate::remote::Connection;
use crate::status;
use crate::tui::app::{App, Overlay};
use crate::tui::wrap;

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

★ marks the leader, which orders the messages. The chat works while a majority
of the voters runs. All nodes are voters, except for learners, which only
receive. A message has the same number on all nodes. Numbers are missing where
the cluster has recorded something else. Hold shift to select with the mouse.";

/// The beginnings of the lines of [`HELP`] that apply only to a node.
const NODE_COMMANDS: [&str; 4] = ["/members", "/remove", "/promote", "/priority"];

pub(super) fn draw_overlay(buffer: &mut Buffer, app: &App, overlay: Overlay, area: Rect) {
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
        Overlay::Status => {
            let mut lines = app.status.as_ref().map(status::text).unwrap_or_default();
            lines.extend(app.missing_leader.iter().map(ToString::to_string));
            ("status", lines)
        }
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
