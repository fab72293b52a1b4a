//! The state of the user interface and its key handling. This module does not access the terminal.
//!
//! Invariant: a line that is not sent stays in the input or in [`App::own`] until the user removes it. A notice would not
//! do, because a paste without brackets arrives as keys, and the next key clears the notice.

use crossterm::event::{Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers, MouseEventKind};
use raft_actor::monitoring::{MissingLeader, NodeStatus, Phase, UnhealthyReason};
use raft_actor::{ClusterReport, NodeId};

use super::changes::ChangeTracker;
use super::conditions::Conditions;
use super::history::History;
use super::input::{Input, LINE_LEN_MAX};
use super::majority::Majority;
use super::names::Names;
use super::startup::{Startup, Waiting};
use crate::chat::NAME_LABEL;
use crate::command::{self, Entry};
use crate::demo::Control;
use crate::logs::Recent;
use crate::remote::Connection;
use crate::wish::{Said, Wish};

/// The maximum number of the user's messages that wait, have failed or have an unknown outcome. At the limit, a new
/// message stays in the input line.
const WAITING_MAX: usize = 256;
/// The beginning of the text of a [`raft_actor::monitoring::MissingLeader`].
const MISSING_LEADER: &str = "no leader has been known";
const WHEEL_ROWS: usize = 3;

/// An action that the event loop performs in response to a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Shut down the node and exit.
    Quit,
    /// Exit immediately, without shutting the node down.
    Abort,
    /// Send a request to the cluster, and pass the result to [`App::told`].
    Ask(Wish),
    /// Kill or restart another node of the demo.
    Control(Control, NodeId),
    /// Redraw the whole screen.
    Redraw,
}

/// A panel that temporarily replaces the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overlay {
    Help,
    Status,
    Members,
    Logs,
}

/// A message that the user sent and that is pending, has failed or has an unknown outcome.
#[derive(Debug)]
pub(crate) struct Own {
    number: u64,
    pub(crate) text: String,
    pub(crate) state: OwnState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OwnState {
    /// The message is not proposed until the [obstacle](App::obstacle) ends, so it cannot time out.
    Held,
    Sending,
    /// Committed at this index. The message moves to the history when it is delivered.
    Committed(u64),
    /// The message is not in the log, and never will be.
    Failed(String),
    /// The message may be committed, now or later.
    Unknown(String),
}

impl OwnState {
    /// Whether the message stays listed until the user dismisses it.
    fn is_trouble(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Unknown(_))
    }
}

/// What has gone wrong with the latest keys in the input line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputProblem {
    /// The line is full, so characters were dropped.
    Overflow,
    /// Enter did not send the line, so further characters begin a new row of it.
    NotSent,
}

/// Why messages cannot be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NotStarted,
    /// This many voters must return.
    NoMajority(usize),
    NoLeader,
    /// A client has no connection to the cluster.
    NoConnection,
}

/// The state of the user interface.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) name: String,
    pub(crate) startup: Startup,
    pub(crate) history: History,
    pub(crate) input: Input,
    pub(crate) own: Vec<Own>,
    /// The status of the node. A member that does not answer counts as not connected.
    pub(crate) status: Option<NodeStatus>,
    pub(crate) names: Names,
    /// Why the node knows no leader.
    pub(crate) missing_leader: Option<MissingLeader>,
    /// The connection to the cluster, if this terminal is not a node.
    pub(crate) connection: Option<Connection>,
    /// The address of the page, if this is node 1 of the demo.
    pub(crate) demo_url: Option<String>,
    /// The output of the last `/members` command.
    pub(crate) members: Vec<String>,
    pub(crate) overlay: Option<Overlay>,
    /// Feedback on the last key or command. The next key press clears it.
    pub(crate) notice: Option<String>,
    pub(crate) is_ending: bool,
    pub(crate) logs: Recent,
    /// The width of the message text and the height of the history in the last frame.
    pub(crate) page: (usize, usize),
    pub(crate) conditions: Conditions,
    input_problem: Option<InputProblem>,
    changes: ChangeTracker,
    numbers: u64,
}

impl App {
    pub(crate) fn new(name: String, startup: Startup, logs: Recent) -> Self {
        Self {
            name,
            startup,
            history: History::default(),
            input: Input::default(),
            own: Vec::new(),
            status: None,
            names: Names::default(),
            missing_leader: None,
            connection: None,
            demo_url: None,
            members: Vec::new(),
            overlay: None,
            notice: None,
            is_ending: false,
            logs,
            page: (80, 20),
            conditions: Conditions::default(),
            input_problem: None,
            changes: ChangeTracker::default(),
            numbers: 0,
        }
    }

    /// Records the names and the conditions of the members, and the status of the node.
    pub(crate) fn set_report(&mut self, report: ClusterReport) {
        let mut status = report.status;
        for member in &report.members {
            if let Some(name) = member.labels.get(NAME_LABEL)
                && self.names.set(member.id, name)
            {
                self.history.update_names(&self.names);
            }

            if member.unhealthy == Some(UnhealthyReason::Silent)
                && member.id != status.id
                && let Some(silent) = status.members.iter_mut().find(|it| it.id == member.id)
            {
                silent.connected = false;
            }
        }

        self.conditions =
            Conditions::new(report.members.into_iter().map(|it| (it.id, it.condition)));
        self.missing_leader = report.health.missing_leader;
        self.set_status(status);
    }

    /// Records the node's status, and adds the changes to the history. If the node has a leader, removes the advice
    /// about a missing one from the notice.
    pub(crate) fn set_status(&mut self, status: NodeStatus) {
        for change in self.changes.update(&status) {
            self.history.push_change(change, &self.names);
        }

        if status.leader.is_some()
            && let Some(notice) = &self.notice
            && let Some((failed_command, _)) = notice.split_once(MISSING_LEADER)
        {
            self.notice = match failed_command {
                "" => None,
                _ => Some(format!("{failed_command}there was no leader")),
            };
        }

        self.status = Some(status);
    }

    /// Returns what the node waits for, or `None` if the chat has started or this terminal is not a node.
    pub(crate) fn waiting(&self) -> Option<Waiting> {
        if self.connection.is_some() {
            return None;
        }
        self.startup.waiting(self.status.as_ref())
    }

    /// Returns why messages cannot be sent now, or `None` if they can.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let status = match (&self.status, &self.connection) {
            (_, Some(Connection::Connected { .. })) => return None,
            (_, Some(_)) => return Some(Obstacle::NoConnection),
            (Some(status), None) if !matches!(status.phase, Phase::Forming { .. }) => status,
            _ => return Some(Obstacle::NotStarted),
        };

        let shortfall = Majority::of(status).map_or(0, |majority| majority.shortfall());
        if shortfall > 0 && self.refusal().is_none() {
            Some(Obstacle::NoMajority(shortfall))
        } else if status.leader.is_none() {
            Some(Obstacle::NoLeader)
        } else {
            None
        }
    }

    /// Returns the explanation if other voters run but refuse this node, so that restarting them does not help.
    pub(crate) fn refusal(&self) -> Option<&MissingLeader> {
        self.missing_leader
            .as_ref()
            .filter(|missing| !missing.refused_by.is_empty())
    }

    /// Returns the messages to propose now, oldest first. The number identifies a message in [`Self::settle`].
    pub(crate) fn release_messages(&mut self) -> Vec<(u64, String)> {
        if self.is_ending || self.obstacle().is_some() {
            return Vec::new();
        }

        let mut released = Vec::new();
        for own in &mut self.own {
            if own.state == OwnState::Held {
                own.state = OwnState::Sending;
                released.push((own.number, own.text.clone()));
            }
        }
        released
    }

    /// Removes the user's delivered messages from `own`, so that they are not shown twice.
    pub(crate) fn delivered(&mut self) {
        let last = self.history.last_index();
        self.own
            .retain(|own| !matches!(own.state, OwnState::Committed(index) if index <= last));
    }

    /// Records the outcome of the user's message with this `number`.
    pub(crate) fn settle(&mut self, number: u64, state: OwnState) {
        if let Some(own) = self.own.iter_mut().find(|own| own.number == number) {
            own.state = state;
        }
        self.delivered();
    }

    /// Shows the result of a command.
    pub(crate) fn told(&mut self, said: Said) {
        match said {
            Said::Members { text, .. } => {
                self.members = text;
                self.overlay = Some(Overlay::Members);
                self.notice = None;
            }
            Said::Line(line) => {
                tracing::info!("{line}");
                self.notice = Some(line);
            }
        }
    }

    /// Handles a key, paste or mouse event, and returns the action that it triggers, if any.
    pub(crate) fn on_event(&mut self, event: &Event) -> Option<Action> {
        let (columns, height) = self.page;
        match event {
            Event::Key(key) if key.kind != KeyEventKind::Release => self.on_key(*key),
            Event::Paste(text) => {
                if !self.input.insert(text) {
                    self.notice = Some("the pasted text was too long, and was cut off".into());
                }
                None
            }
            Event::Mouse(mouse) => {
                match mouse.kind {
                    MouseEventKind::ScrollUp => self.history.scroll_up(WHEEL_ROWS, columns, height),
                    MouseEventKind::ScrollDown => self.history.scroll_down(WHEEL_ROWS, columns),
                    _ => {}
                }
                None
            }
            // The terminal may have moved or cut the rows, even if it has its old size again.
            Event::Resize(..) => Some(Action::Redraw),
            _ => None,
        }
    }

    fn on_key(&mut self, key: KeyEvent) -> Option<Action> {
        let (columns, height) = self.page;
        let page = height.saturating_sub(1).max(1);
        let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
        let alt = key.modifiers.contains(KeyModifiers::ALT);

        self.notice = None;
        let problem = self.input_problem.take();
        match key.code {
            KeyCode::Char('c') if ctrl => return Some(Action::Quit),
            // Most terminals send the same byte for ctrl-\ and ctrl-4, and it is reported as ctrl-4.
            KeyCode::Char('\\' | '4') if ctrl && !alt => return Some(Action::Abort),
            KeyCode::Char('l') if ctrl => return Some(Action::Redraw),
            KeyCode::F(1) => self.toggle(Overlay::Help),
            KeyCode::F(2) => self.toggle(Overlay::Logs),
            KeyCode::Esc => self.escape(),
            KeyCode::Enter if alt => self.type_char('\n', problem),
            KeyCode::Enter => return self.enter(problem),
            // The terminal turns enter into ctrl-j in a line that was typed before the screen opened.
            KeyCode::Char('j') if ctrl => return self.enter(problem),
            KeyCode::PageUp => self.history.scroll_up(page, columns, height),
            KeyCode::PageDown => self.history.scroll_down(page, columns),
            KeyCode::Home if ctrl => self.history.scroll_up(usize::MAX, columns, height),
            KeyCode::End if ctrl => self.history.follow(),
            KeyCode::Up => self.input.up(),
            KeyCode::Down => self.input.down(),
            KeyCode::Left if ctrl || alt => self.input.word_left(),
            KeyCode::Right if ctrl || alt => self.input.word_right(),
            KeyCode::Left => self.input.left(),
            KeyCode::Right => self.input.right(),
            KeyCode::Home => self.input.home(),
            KeyCode::End => self.input.end(),
            KeyCode::Char('a') if ctrl => self.input.home(),
            KeyCode::Char('e') if ctrl => self.input.end(),
            KeyCode::Char('u') if ctrl => self.input.delete_to_start(),
            KeyCode::Char('k') if ctrl => self.input.delete_to_end(),
            KeyCode::Char('w') if ctrl => self.input.delete_word(),
            // Some terminals send this for ctrl-backspace, others for backspace.
            KeyCode::Char('h') if ctrl => self.input.backspace(),
            KeyCode::Backspace if ctrl || alt => self.input.delete_word(),
            KeyCode::Backspace => self.input.backspace(),
            KeyCode::Delete => self.input.delete(),
            // AltGr is reported as ctrl plus alt.
            KeyCode::Char(c) if ctrl == alt => self.type_char(c, problem),
            KeyCode::Tab => self.type_char('\t', problem),
            _ => {}
        }
        None
    }

    fn type_char(&mut self, c: char, problem: Option<InputProblem>) {
        if problem == Some(InputProblem::NotSent) {
            self.input.insert("\n");
        }

        let fits = self.input.insert(c.encode_utf8(&mut [0; 4]));
        if !fits || problem == Some(InputProblem::Overflow) {
            self.input_problem = Some(InputProblem::Overflow);
            self.notice = Some(describe_overflow());
        }
    }

    fn toggle(&mut self, overlay: Overlay) {
        self.overlay = if self.overlay == Some(overlay) {
            None
        } else {
            Some(overlay)
        };
    }

    /// Handles esc with the first step that applies: close the overlay, dismiss the messages with a failed or unknown
    /// outcome, or scroll to the newest message.
    fn escape(&mut self) {
        if self.overlay.is_some() {
            self.overlay = None;
        } else if self.own.iter().any(|own| own.state.is_trouble()) {
            self.own.retain(|own| !own.state.is_trouble());
        } else {
            self.history.follow();
        }
    }

    fn enter(&mut self, problem: Option<InputProblem>) -> Option<Action> {
        let is_cut = problem == Some(InputProblem::Overflow);
        let needs_room = matches!(
            Entry::parse(self.input.text()),
            Entry::Message(_) | Entry::Unknown(_)
        );
        if self.is_ending || (needs_room && !self.check_room()) {
            self.input_problem = Some(if is_cut {
                InputProblem::Overflow
            } else {
                InputProblem::NotSent
            });
            return None;
        }

        let line = self.input.take();
        match Entry::parse(&line) {
            Entry::Message(text) if text.trim().is_empty() => {}
            Entry::Message(text) if is_cut => {
                self.add_own(text, OwnState::Failed(describe_overflow()));
            }
            Entry::Message(text) => self.add_own(text, OwnState::Held),
            Entry::Quit => return Some(Action::Quit),
            Entry::Status => self.toggle(Overlay::Status),
            Entry::Help => self.toggle(Overlay::Help),
            Entry::Control(control, id) => return Some(Action::Control(control, id)),
            Entry::Wish(wish) => {
                self.notice = Some(format!("{wish}: waiting for the result…"));
                return Some(Action::Ask(wish));
            }
            Entry::Unknown(line) => self.reject_command(line),
        }
        None
    }

    /// Returns whether another message fits into `own`, and shows a notice if it does not.
    fn check_room(&mut self) -> bool {
        let count = self
            .own
            .iter()
            .filter(|own| !matches!(own.state, OwnState::Committed(_)))
            .count();
        if count < WAITING_MAX {
            return true;
        }

        let remedy = if self.own.iter().any(|own| own.state.is_trouble()) {
            "Press esc to dismiss those that have failed"
        } else {
            "Try again later"
        };
        self.notice = Some(format!(
            "not sent: {count} messages are not committed yet. {remedy}"
        ));
        false
    }

    fn add_own(&mut self, text: &str, state: OwnState) {
        self.numbers += 1;
        self.own.push(Own {
            number: self.numbers,
            text: text.to_owned(),
            state,
        });

        self.overlay = None;
        self.history.follow();
    }

    /// Shows the usage of a known command. Any other line may have been meant as a message.
    fn reject_command(&mut self, line: &str) {
        self.notice = command::usage(line);
        if self.notice.is_none() {
            let name = line.split_whitespace().next().unwrap_or("/");
            let reason = format!(
                "there is no command {name}: type /help for a list, or // instead of / to send it. Esc removes this line"
            );
            self.add_own(line, OwnState::Failed(reason));
        }
    }
}

fn describe_overflow() -> String {
    format!("the line is longer than {} KiB", LINE_LEN_MAX >> 10)
}

#[cfg(test)]
mod tests;
