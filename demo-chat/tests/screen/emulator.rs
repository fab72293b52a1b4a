//! A minimal terminal emulator. Like tmux 3.3, it gives each code point its own width, so 👍🏽 takes four columns.

use unicode_width::UnicodeWidthChar;

pub(crate) const COLUMNS: usize = 80;
pub(crate) const ROWS: usize = 24;

/// What a terminal shows after it has received some output.
pub(crate) struct Emulator {
    /// The cell after a wide character is empty.
    cells: Vec<Vec<String>>,
    pub(crate) column: usize,
    row: usize,
}

impl Emulator {
    pub(crate) fn replay(output: &str) -> Self {
        let mut emulator = Self {
            cells: vec![blank_row(); ROWS],
            column: 0,
            row: 0,
        };

        let mut chars = output.chars();
        while let Some(c) = chars.next() {
            if c != '\x1b' {
                emulator.print(c);
            } else if chars.next() == Some('[') {
                emulator.control(&mut chars);
            } else {
                // The title ends with a bell.
                chars.find(|c| *c == '\x07');
            }
        }
        emulator
    }

    pub(crate) fn text(&self) -> String {
        let rows: Vec<_> = self
            .cells
            .iter()
            .map(|row| row.concat().trim_end().to_owned())
            .collect();
        rows.join("\n")
    }

    /// Reads the rest of a control sequence, and carries it out if it moves the cursor or erases.
    fn control(&mut self, chars: &mut impl Iterator<Item = char>) {
        let mut sequence = String::new();
        for c in chars {
            sequence.push(c);
            if c.is_ascii_alphabetic() {
                break;
            }
        }

        if let Some(position) = sequence.strip_suffix('H') {
            let (row, column) = position.split_once(';').unwrap();
            self.row = row.parse::<usize>().unwrap() - 1;
            self.column = column.parse::<usize>().unwrap() - 1;
        } else if sequence == "2K" {
            self.cells[self.row] = blank_row();
        } else if sequence == "?1049h" {
            self.cells.fill(blank_row());
        }
    }

    fn print(&mut self, c: char) {
        let row = &mut self.cells[self.row];
        match c.width() {
            Some(0) if self.column > 0 => row[self.column - 1].push(c),
            Some(width @ 1..) if self.column + width <= COLUMNS => {
                row[self.column..][..width].fill(String::new());
                row[self.column].push(c);
                self.column += width;
            }
            _ => {}
        }
    }
}

fn blank_row() -> Vec<String> {
    vec![" ".to_owned(); COLUMNS]
}
