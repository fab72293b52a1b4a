//! Reads the keys and draws the frames, both while the node starts and afterwards.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use crossterm::event::EventStream;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::app::{Action, App};
use super::screen::Screen;
use crate::node::Exit;
use crate::platform::{self, UnixSignal};

const FRAME_TIME: Duration = Duration::from_millis(33);

/// The screen and the keyboard.
pub(crate) struct Terminal {
    pub(crate) screen: Screen,
    /// Whether the screen must be drawn again.
    pub(crate) is_stale: bool,
    /// Why the terminal can no longer be used.
    pub(crate) lost: Option<io::Error>,
    keys: EventStream,
    hangup: LocalBoxFuture<'static, ()>,
    resume: UnixSignal,
    next_frame: Instant,
}

impl Terminal {
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self {
            screen: Screen::open()?,
            is_stale: true,
            lost: None,
            keys: EventStream::new(),
            hangup: platform::hangup().boxed_local(),
            resume: UnixSignal::resume()?,
            next_frame: Instant::now(),
        })
    }

    /// Handles one key or draws one frame, and returns the action that a key triggers. Never returns after the
    /// terminal was lost. This method is cancel safe.
    pub(crate) async fn next(&mut self, app: &RefCell<App>) -> Option<Action> {
        if self.lost.is_some() {
            return std::future::pending().await;
        }

        tokio::select! {
            key = self.keys.next() => match key {
                Some(Ok(event)) => {
                    self.is_stale = true;
                    return app.borrow_mut().on_event(&event);
                }
                Some(Err(error)) => self.lost = Some(error),
                None => self.lost = Some(io::ErrorKind::UnexpectedEof.into()),
            },
            () = &mut self.hangup => self.lost = Some(io::ErrorKind::UnexpectedEof.into()),
            () = self.resume.recv() => {
                self.lost = self.screen.resume().err();
                self.is_stale = true;
            },
            () = sleep_until(self.next_frame), if self.is_stale => {
                self.lost = self.screen.draw(&mut app.borrow_mut()).err();
                self.is_stale = false;
                self.next_frame = Instant::now() + FRAME_TIME;
            },
        }
        None
    }

    /// Restores the terminal. If it was closed, which is not a failure, adds that cause to a clean `exit`.
    pub(crate) fn close(self, exit: Exit) -> Exit {
        match self.lost {
            Some(error) if exit.code == 0 => Exit {
                message: Some(format!("the terminal was closed: {error}")),
                ..exit
            },
            _ => exit,
        }
    }
}
