//! The full-screen terminal interface.
//!
//! A single thread handles delivered messages, proposal outcomes, status updates and key presses. Each event updates
//! [`App`](app::App). The screen is redrawn only after a change, and at most 30 times a second. Logs are kept in memory
//! so that they do not corrupt the screen, and F2 shows them.
//!
//! The screen opens before the node starts, because a start can wait for other nodes.

mod app;
mod changes;
#[cfg(test)]
mod cluster_tests;
mod conditions;
mod history;
mod input;
mod invocation;
mod majority;
mod names;
mod screen;
mod shell;
mod startup;
#[cfg(test)]
#[cfg(unix)]
mod startup_tests;
mod terminal;
mod view;
#[cfg(test)]
mod view_tests;
mod wrap;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_actor::{Compacted, DeliveredBatch};
use tokio::sync::Notify;

use self::app::{Action, App, OwnState};
use self::invocation::Invocation;
use self::startup::{Startup, find_listening};
use self::terminal::Terminal;
use crate::args::{Mode, Settings, Start};
use crate::chat::{self, Message};
use crate::gap::Gap;
use crate::logs::{self, Recent};
use crate::node::{Event, Exit, Node, Outcome};
use crate::stderr;
use crate::wish::WISHES_MAX;

const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a message that was proposed just before an outage. It is the longest timeout that a node accepts.
const SEND_TIMEOUT: Duration = Duration::from_hours(24);
/// How many columns of an unsent message are printed when the program ends.
const MAX_UNSENT_WIDTH: usize = 200;

/// Runs a node until it ends.
pub(crate) async fn run(settings: Settings) -> Exit {
    let logs = Recent::default();
    let writer = logs.clone();
    logs::start(move || writer.clone());

    let Settings { mode, name, .. } = settings;
    let app = App::new(chat::name(name.clone(), None), startup_of(&mode), logs);
    let app = Rc::new(RefCell::new(app));

    let mut terminal = match Terminal::open() {
        Ok(terminal) => terminal,
        Err(error) => return Exit::failed_start(format!("cannot use the terminal: {error}")),
    };

    let exit = match start_node(mode, &mut terminal, &app).await {
        Ok(mut node) => {
            let name = chat::name(name, node.id().await);
            terminal.lost = terminal
                .screen
                .set_title(&format!("{name} – demo-chat"))
                .err();
            app.borrow_mut().name = name;

            let exit = converse(&mut node, &mut terminal, &app).await;
            node.close(terminal.close(exit)).await
        }
        Err(exit) => terminal.close(exit),
    };

    print_unsent(&app.borrow());
    exit
}

fn startup_of(mode: &Mode) -> Startup {
    let Mode::Node { start, .. } = mode else {
        return Startup::new(Start::Listed, Invocation::default());
    };

    let words = std::env::args_os().collect();
    let invocation = Invocation::parse(words, |name| std::env::var(name).ok());
    Startup::new(start.clone(), invocation.unwrap_or_default())
}

/// Starts the node, and runs the screen meanwhile. The messages that the user enters are held.
async fn start_node(mode: Mode, terminal: &mut Terminal, app: &RefCell<App>) -> Result<Node, Exit> {
    let mut started = pin!(Node::start(mode, STATUS_INTERVAL));
    let addresses = app.borrow().startup.other_addresses();
    let mut check = pin!(find_listening(addresses.clone()));

    // It is safe to interrupt the start, because the next run can repeat it.
    while terminal.lost.is_none() {
        tokio::select! {
            node = &mut started => return node,
            listening = &mut check => {
                app.borrow_mut().startup.set_listening(listening);
                check.set(find_listening(addresses.clone()));
                terminal.is_stale = true;
            }
            action = terminal.next(app) => match action {
                Some(Action::Quit) => break,
                Some(Action::Abort) => return Err(aborted()),
                Some(Action::Ask(_) | Action::Control(..)) => {
                    app.borrow_mut().notice = Some("this command works when the chat has started".into());
                }
                Some(Action::Redraw) => terminal.screen.invalidate(),
                None => {}
            },
        }
    }
    Err(Exit::clean())
}

fn aborted() -> Exit {
    Exit {
        code: 131,
        message: Some("stopped by ctrl-\\".into()),
    }
}

/// An actor that adds delivered messages to the history. It runs on the thread that draws the screen.
struct Feed {
    app: Rc<RefCell<App>>,
    news: Rc<Notify>,
}

impl Actor for Feed {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for Feed {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(batch): DeliveredBatch, _: &mut Self::Context) {
        let mut app = self.app.borrow_mut();
        for delivered in batch.iter() {
            let message = Message::decode_or_describe(&delivered.command);
            app.history
                .push(delivered.index.0, delivered.term, &message);
        }

        app.delivered();
        self.news.notify_one();
    }
}

impl Handler<Compacted> for Feed {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) {
        let gap = Gap::from(compacted);
        let note = Message {
            from: chat::NOBODY.into(),
            text: gap.to_string(),
        };

        let history = &mut self.app.borrow_mut().history;
        history.push(gap.last.0, history.last_term(), &note);
        self.news.notify_one();
    }
}

async fn converse(node: &mut Node, terminal: &mut Terminal, app: &Rc<RefCell<App>>) -> Exit {
    app.borrow_mut().connection = node.connection().cloned();
    app.borrow_mut().demo_url = node.demo_url().map(str::to_owned);
    if let Some(notice) = node.continuation_notice() {
        app.borrow_mut().notice = Some(notice);
    }

    let news = Rc::new(Notify::new());
    let feed = Feed {
        app: app.clone(),
        news: news.clone(),
    }
    .start();
    node.subscribe(feed.clone().recipient(), feed.recipient())
        .await;

    let mut outcomes = FuturesUnordered::new();
    let mut reports = FuturesUnordered::from_iter([node.report(Duration::ZERO)]);
    let mut wishes = FuturesUnordered::new();
    terminal.is_stale = true;

    loop {
        tokio::select! {
            event = node.next() => match event {
                Event::Over(exit) => return exit,
                Event::Ending => {
                    app.borrow_mut().is_ending = true;
                    terminal.is_stale = true;
                }
                Event::Connection(connection) => {
                    tracing::info!("{connection}");
                    app.borrow_mut().connection = Some(connection);
                    terminal.is_stale = true;
                }
            },
            Some(report) = reports.next(), if !reports.is_empty() => if let Some(report) = report {
                app.borrow_mut().set_report(report);
                reports.push(node.report(STATUS_INTERVAL));
                terminal.is_stale = true;
            },
            action = terminal.next(app) => match action {
                Some(Action::Quit) => {
                    if node.interrupt() {
                        return Exit {
                            code: 130,
                            message: Some("stopped by a second ctrl-c, without waiting for the node".into()),
                        };
                    }
                    app.borrow_mut().is_ending = true;
                }
                Some(Action::Abort) => return aborted(),
                Some(Action::Ask(wish)) if wishes.len() < WISHES_MAX => wishes.push(node.ask(wish)),
                Some(Action::Ask(_)) => {
                    app.borrow_mut().notice = Some("too many commands are waiting: try again later".into());
                }
                Some(Action::Control(control, id)) => {
                    let answer = node.control(control, id).await;
                    app.borrow_mut().told(answer);
                }
                Some(Action::Redraw) => terminal.screen.invalidate(),
                None => {}
            },
            Some((number, outcome)) = outcomes.next(), if !outcomes.is_empty() => {
                let state = match outcome {
                    Outcome::Committed(index) => {
                        node.has_taken_part();
                        OwnState::Committed(index)
                    }
                    Outcome::Failed(reason) => {
                        if let Some(why) = node.missing_leader().await {
                            app.borrow_mut().notice = Some(why);
                        }
                        OwnState::Failed(reason)
                    }
                    Outcome::Unknown(reason) => OwnState::Unknown(reason),
                };
                app.borrow_mut().settle(number, state);
                terminal.is_stale = true;
            },
            Some(said) = wishes.next(), if !wishes.is_empty() => {
                app.borrow_mut().told(said);
                terminal.is_stale = true;
            },
            () = news.notified() => {
                node.has_taken_part();
                terminal.is_stale = true;
            },
        }

        let released = app.borrow_mut().release_messages();
        for (number, text) in released {
            let outcome = node.propose(&app.borrow().name, &text, Some(SEND_TIMEOUT));
            outcomes.push(async move { (number, outcome.await) });
        }

        if terminal.lost.is_some() && !node.is_ending() {
            node.shut_down();
        }
    }
}

/// Lists the user's messages that are not known to be committed, and the input line, because they end with the program.
fn print_unsent(app: &App) {
    let print = |outcome: &str, text: &str| {
        let text = wrap::cut(&chat::one_line(text), MAX_UNSENT_WIDTH);
        stderr::complain(&format!("{outcome}: {text}"));
    };

    for own in &app.own {
        match own.state {
            OwnState::Committed(_) => {}
            OwnState::Held | OwnState::Failed(_) => print("not sent", &own.text),
            OwnState::Sending | OwnState::Unknown(_) => print("possibly sent", &own.text),
        }
    }
    if !app.input.text().trim().is_empty() {
        print("not sent", app.input.text());
    }
}
