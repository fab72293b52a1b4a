//! The full-screen terminal interface.
//!
//! A single thread handles delivered messages, proposal outcomes, status updates and key presses. Each event updates
//! [`App`](app::App). The screen is redrawn only after a change, and at most 30 times a second. Logs are kept in memory
//! so that they do not corrupt the screen, and F2 shows them.

mod app;
mod changes;
#[cfg(test)]
mod cluster_tests;
mod history;
mod input;
mod majority;
mod names;
mod screen;
mod view;
#[cfg(test)]
mod view_tests;
mod wrap;

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use crossterm::event::EventStream;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_actor::{Compacted, DeliveredBatch};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use self::app::{Action, App, OwnState};
use self::screen::Screen;
use crate::args::{Mode, Settings, Start};
use crate::chat::{self, Message};
use crate::gap::Gap;
use crate::logs::{self, Recent};
use crate::node::{Event, Exit, Node, Outcome};
use crate::wish::WISHES_MAX;
use crate::{platform, stderr};

const FRAME_TIME: Duration = Duration::from_millis(33);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a message that was proposed just before an outage. It is the longest timeout that a node accepts.
const SEND_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// How many columns of an unsent message are printed when the program ends.
const MAX_UNSENT_WIDTH: usize = 200;

/// Runs a node until it ends.
pub(crate) async fn run(settings: Settings) -> Exit {
    let logs = Recent::default();
    let writer = logs.clone();
    logs::start(move || writer.clone());

    // The screen opens only after the node has started. That can take a while, so tell the user what it waits for.
    let Settings { mode, name, .. } = settings;
    if let Mode::Node { start, .. } = &mode {
        match start {
            Start::Join(members) if members.is_empty() => stderr::complain(
                "waiting until a member adds this node with /add HOST:PORT; press ctrl-c to stop",
            ),
            Start::Join(_) | Start::Cluster(_) => {
                stderr::complain("connecting to the cluster; press ctrl-c to stop")
            }
            Start::Lead | Start::Listed => {}
        }
        // The log lists the nodes that this node is waiting for.
        logs.echo(matches!(start, Start::Cluster(_)));
    }

    let mut node = match Node::start(mode, STATUS_INTERVAL).await {
        Ok(node) => node,
        Err(exit) => return exit,
    };
    logs.echo(false);

    let name = chat::name(name, node.id().await);
    let exit = match Screen::open(&format!("{name} – demo-chat")) {
        Ok(screen) => {
            let app = Rc::new(RefCell::new(App::new(name, logs)));
            let exit = converse(&mut node, screen, &app).await;
            print_unsent(&app.borrow());
            exit
        }
        Err(error) => {
            node.shut_down();
            while !matches!(node.next().await, Event::Over(_)) {}
            Exit::failed_start(format!("cannot use the terminal: {error}"))
        }
    };
    node.close(exit).await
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

async fn converse(node: &mut Node, mut screen: Screen, app: &Rc<RefCell<App>>) -> Exit {
    app.borrow_mut().connection = node.connection().cloned();
    app.borrow_mut().demo_url = node.demo_url().map(str::to_owned);

    let news = Rc::new(Notify::new());
    let feed = Feed {
        app: app.clone(),
        news: news.clone(),
    }
    .start();
    node.subscribe(feed.clone().recipient(), feed.recipient())
        .await;

    let mut keys = EventStream::new();
    let mut outcomes = FuturesUnordered::new();
    let mut reports = FuturesUnordered::from_iter([node.report(Duration::ZERO)]);
    let mut wishes = FuturesUnordered::new();
    let mut hangup = pin!(platform::hangup());
    let mut lost_terminal = None;
    let mut is_stale = true;
    let mut next_frame = Instant::now();

    loop {
        tokio::select! {
            event = node.next() => match event {
                Event::Over(exit) => return with_cause(exit, lost_terminal),
                Event::Ending => {
                    app.borrow_mut().is_ending = true;
                    is_stale = true;
                }
                Event::Connection(connection) => {
                    tracing::info!("{connection}");
                    app.borrow_mut().connection = Some(connection);
                    is_stale = true;
                }
            },
            Some(report) = reports.next(), if !reports.is_empty() => if let Some(report) = report {
                app.borrow_mut().set_report(report);
                reports.push(node.report(STATUS_INTERVAL));
                is_stale = true;
            },
            key = keys.next(), if lost_terminal.is_none() => match key {
                Some(Ok(event)) => {
                    is_stale = true;
                    let action = app.borrow_mut().on_event(&event);
                    match action {
                        Some(Action::Quit) => {
                            if node.interrupt() {
                                return Exit {
                                    code: 130,
                                    message: Some("stopped by a second ctrl-c, without waiting for the node".into()),
                                };
                            }
                            app.borrow_mut().is_ending = true;
                        }
                        Some(Action::Abort) => {
                            return Exit {
                                code: 131,
                                message: Some("stopped by ctrl-\\".into()),
                            };
                        }
                        Some(Action::Ask(wish)) if wishes.len() < WISHES_MAX => wishes.push(node.ask(wish)),
                        Some(Action::Ask(_)) => {
                            app.borrow_mut().notice = Some("too many commands are waiting: try again later".into());
                        }
                        Some(Action::Control(control, id)) => {
                            let answer = node.control(control, id).await;
                            app.borrow_mut().told(answer);
                        }
                        Some(Action::Redraw) => screen.invalidate(),
                        None => {}
                    }
                }
                Some(Err(error)) => lost_terminal = Some(error),
                None => lost_terminal = Some(io::ErrorKind::UnexpectedEof.into()),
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
                is_stale = true;
            },
            Some(said) = wishes.next(), if !wishes.is_empty() => {
                app.borrow_mut().told(said);
                is_stale = true;
            },
            () = news.notified() => {
                node.has_taken_part();
                is_stale = true;
            },
            () = &mut hangup, if lost_terminal.is_none() => {
                lost_terminal = Some(io::ErrorKind::UnexpectedEof.into());
            },
            () = sleep_until(next_frame), if is_stale && lost_terminal.is_none() => {
                lost_terminal = screen.draw(&mut app.borrow_mut()).err();
                is_stale = false;
                next_frame = Instant::now() + FRAME_TIME;
            },
        }

        let released = app.borrow_mut().release_messages();
        for (number, text) in released {
            let outcome = node.propose(&app.borrow().name, &text, Some(SEND_TIMEOUT));
            outcomes.push(async move { (number, outcome.await) });
        }

        if lost_terminal.is_some() && !node.is_ending() {
            node.shut_down();
        }
    }
}

/// Lists the user's messages that are not known to be committed, because they end with the program.
fn print_unsent(app: &App) {
    for own in &app.own {
        let outcome = match own.state {
            OwnState::Committed(_) => continue,
            OwnState::Held | OwnState::Failed(_) => "not sent",
            OwnState::Sending | OwnState::Unknown(_) => "possibly sent",
        };
        let text = wrap::cut(&chat::one_line(&own.text), MAX_UNSENT_WIDTH);
        stderr::complain(&format!("{outcome}: {text}"));
    }
}

/// Adds the cause to a clean exit if the terminal was closed. A closed terminal is not a failure.
fn with_cause(exit: Exit, lost_terminal: Option<io::Error>) -> Exit {
    match lost_terminal {
        Some(error) if exit.code == 0 => Exit {
            message: Some(format!("the terminal was closed: {error}")),
            ..exit
        },
        _ => exit,
    }
}
