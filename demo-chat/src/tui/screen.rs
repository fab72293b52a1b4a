//! Switches the terminal to raw mode and the alternate screen, writes the frames, and restores the terminal on exit or
//! panic.
//!
//! Terminals disagree about the width of combined characters: 👍🏽 takes two columns in some and four in others. So
//! ratatui's updates of single cells can miss a part of a character.
//!
//! Invariant: a row that has changed is erased, and written from its first column without moving the cursor.

use std::io::{self, BufWriter, Stdout, Write};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use crossterm::event::{
    DisableBracketedPaste, DisableMouseCapture, EnableBracketedPaste, EnableMouseCapture,
};
use crossterm::terminal::{
    Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
    SetTitle, disable_raw_mode, enable_raw_mode,
};
use crossterm::{cursor, execute, queue};
use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::{Buffer, Cell, CellWidth};
use ratatui::layout::{Position, Rect};

use super::app::App;
use super::view;

/// A frame up to this size reaches the terminal in one write, so that erased rows do not flicker.
const FRAME_BUFFER_BYTES: usize = 64 << 10;

/// Whether the terminal is in full-screen mode. A panic on any thread restores the terminal and clears this flag, which
/// stops further drawing.
static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// The terminal in full-screen mode. Dropping this value restores the terminal.
pub(crate) struct Screen {
    backend: CrosstermBackend<BufWriter<Stdout>>,
    /// The last frame that was written.
    shown: Buffer,
    is_mouse_captured: bool,
}

impl Screen {
    pub(crate) fn open() -> io::Result<Self> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                restore();
                hook(panic);
            }));
        });

        IS_TAKEN.store(true, Ordering::SeqCst);
        // From here on, an error drops this value, which restores the terminal.
        let stdout = BufWriter::with_capacity(FRAME_BUFFER_BYTES, io::stdout());
        let mut screen = Self {
            backend: CrosstermBackend::new(stdout),
            shown: Buffer::default(),
            is_mouse_captured: false,
        };

        screen.take_terminal()?;
        Ok(screen)
    }

    fn take_terminal(&mut self) -> io::Result<()> {
        enable_raw_mode()?;
        execute!(self.backend, EnterAlternateScreen, EnableBracketedPaste)
    }

    /// Takes the terminal again after the process was stopped. The shell has set its own modes meanwhile.
    pub(crate) fn resume(&mut self) -> io::Result<()> {
        if !IS_TAKEN.load(Ordering::SeqCst) {
            return Ok(());
        }

        self.is_mouse_captured = false;
        self.invalidate();
        // Otherwise, crossterm would assume that raw mode is still on.
        disable_raw_mode()?;
        self.take_terminal()
    }

    /// Sets the title of the window, from the next frame on.
    pub(crate) fn set_title(&mut self, title: &str) -> io::Result<()> {
        queue!(self.backend, SetTitle(title))
    }

    pub(crate) fn draw(&mut self, app: &mut App) -> io::Result<()> {
        if !IS_TAKEN.load(Ordering::SeqCst) {
            return Ok(());
        }

        // Until the chat starts, the mouse selects the commands on the screen. Afterwards, its wheel scrolls.
        if !self.is_mouse_captured && app.waiting().is_none() {
            execute!(self.backend, EnableMouseCapture)?;
            self.is_mouse_captured = true;
        }

        let size = self.backend.size()?;
        let mut frame = Buffer::empty(Rect::from(size));
        let position = view::draw(&mut frame, app);
        remove_trailing_joiners(&mut frame);

        // A row that is wider than expected must not continue in the next row.
        queue!(self.backend, cursor::Hide, DisableLineWrap)?;
        for y in 0..size.height {
            let cells = row(&frame, y);
            if frame.area == self.shown.area && cells == row(&self.shown, y) {
                continue;
            }

            queue!(
                self.backend,
                cursor::MoveTo(0, y),
                Clear(ClearType::CurrentLine)
            )?;
            self.write_row(y, without_trailing_blanks(cells))?;
        }

        // Only the terminal knows in which column the text before the cursor ends, so write that text again.
        if let Some(Position { x, y }) = position {
            self.write_row(y, &row(&frame, y)[..usize::from(x)])?;
            queue!(self.backend, cursor::Show)?;
        }

        self.shown = frame;
        queue!(self.backend, EnableLineWrap)?;
        Write::flush(&mut self.backend)
    }

    /// Makes the next frame write all rows.
    pub(crate) fn invalidate(&mut self) {
        self.shown = Buffer::default();
    }

    /// Writes `cells` from the first column of row `y`.
    fn write_row(&mut self, y: u16, cells: &[Cell]) -> io::Result<()> {
        // A wide character also covers the cells after it.
        let mut visible = Vec::new();
        let mut x = 0;
        while let Some(cell) = cells.get(x) {
            visible.push(cell);
            x += usize::from(cell.cell_width().max(1));
        }

        // The backend does not move the cursor between cells with consecutive numbers.
        let numbered = (0..).zip(visible).map(|(x, cell)| (x, y, cell));
        self.backend.draw(numbered)
    }
}

/// Removes a zero width joiner from the end of each character, because tmux would join the next cell to it.
fn remove_trailing_joiners(frame: &mut Buffer) {
    const JOINER: char = '\u{200d}';

    for cell in &mut frame.content {
        if cell.symbol().ends_with(JOINER) {
            let symbol = cell.symbol().trim_end_matches(JOINER).to_owned();
            cell.set_symbol(&symbol);
        }
    }
}

fn row(buffer: &Buffer, y: u16) -> &[Cell] {
    let width = usize::from(buffer.area.width);
    &buffer.content[usize::from(y) * width..][..width]
}

fn without_trailing_blanks(cells: &[Cell]) -> &[Cell] {
    let last = cells.iter().rposition(|cell| *cell != Cell::EMPTY);
    &cells[..last.map_or(0, |last| last + 1)]
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

fn restore() {
    if IS_TAKEN.swap(false, Ordering::SeqCst) {
        // Each step runs even if an earlier one fails. On Windows, releasing a mouse that was never captured fails.
        let mut stdout = io::stdout();
        let _ = execute!(stdout, DisableBracketedPaste);
        let _ = execute!(stdout, DisableMouseCapture);
        let _ = execute!(stdout, LeaveAlternateScreen);
        let _ = execute!(stdout, cursor::Show);
        let _ = disable_raw_mode();
    }
}
