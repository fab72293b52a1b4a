//! Reads lines from the standard input, with a limit on their length.
//!
//! A line over the limit is measured and discarded, so even an endless line uses a bounded amount of memory.

use std::io::{self, BufRead};

/// One line, without its newline.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// A line within the limit.
    Whole(Vec<u8>),
    /// A line that exceeded the limit and was discarded.
    TooLong {
        /// Its length, in bytes.
        len: usize,
    },
}

/// Reads lines of at most `len_max` bytes.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    input: R,
    len_max: usize,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(input: R, len_max: usize) -> Self {
        Self { input, len_max }
    }

    /// Returns the next line, or `None` at the end of the input. The last line does not need a newline.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<Line>> {
        let mut kept = Vec::new();
        let mut len = 0_usize;

        loop {
            let available = match self.input.fill_buf() {
                Ok(available) => available,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if available.is_empty() && len == 0 {
                return Ok(None);
            }

            let end = available.iter().position(|byte| *byte == b'\n');
            let is_end = end.is_some() || available.is_empty();
            let (part, used) = match end {
                Some(newline) => (&available[..newline], newline + 1),
                None => (available, available.len()),
            };

            len = len.saturating_add(part.len());
            if len <= self.len_max {
                kept.extend_from_slice(part);
            } else {
                kept = Vec::new();
            }
            self.input.consume(used);

            if is_end {
                let line = if len <= self.len_max {
                    Line::Whole(kept)
                } else {
                    Line::TooLong { len }
                };
                return Ok(Some(line));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::*;

    fn read(input: &[u8], buffer: usize) -> Vec<Line> {
        let mut lines = Lines::new(BufReader::with_capacity(buffer, input), 4);
        std::iter::from_fn(|| lines.next_line().unwrap()).collect()
    }

    fn whole(text: &str) -> Line {
        Line::Whole(text.into())
    }

    #[test]
    fn lines_are_split_at_newlines_whatever_the_buffer() {
        for buffer in 1..20 {
            assert_eq!(read(b"", buffer), []);
            assert_eq!(
                read(b"a\n\nb\r\nc", buffer),
                [whole("a"), whole(""), whole("b\r"), whole("c")]
            );
            let lines = [
                whole("1234"),
                Line::TooLong { len: 5 },
                whole("x"),
                Line::TooLong { len: 6 },
            ];
            assert_eq!(read(b"1234\n12345\nx\n123456", buffer), lines);
            assert_eq!(read(b"\xff\0\n", buffer), [Line::Whole(vec![0xff, 0])]);
        }
    }

    #[test]
    fn an_endless_line_is_counted_and_not_kept() {
        let endless = std::io::repeat(b'x').take(1 << 24);
        let mut lines = Lines::new(BufReader::new(endless), 1 << 20);
        assert_eq!(
            lines.next_line().unwrap(),
            Some(Line::TooLong { len: 1 << 24 })
        );
        assert_eq!(lines.next_line().unwrap(), None);
    }
}
