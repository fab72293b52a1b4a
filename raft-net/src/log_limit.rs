//! Limits for log lines that other hosts can cause.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(10);
const MAX_LINES: u32 = 10;
/// After this time, a repeated line is logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// Allows ten log lines in ten seconds, and counts the suppressed ones.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    window: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Returns `None` if the line must be suppressed. Otherwise, returns how many were suppressed before it.
    pub fn allow(&mut self, now: Instant) -> Option<u64> {
        if self
            .window
            .is_none_or(|start| now.duration_since(start) >= WINDOW)
        {
            self.window = Some(now);
            self.logged = 0;
        }
        if self.logged == MAX_LINES {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Suppresses a log line if it repeats the previous line within 30 seconds.
#[derive(Debug, Default)]
pub struct RepeatFilter {
    last: Option<(String, Instant)>,
    suppressed: u64,
}

impl RepeatFilter {
    /// Returns `None` if the line must be suppressed. Otherwise, returns how many were suppressed before it.
    pub fn allow(&mut self, now: Instant, text: String) -> Option<u64> {
        if let Some((last, at)) = &self.last
            && *last == text
            && now.duration_since(*at) < REPEAT_AFTER
        {
            self.suppressed += 1;
            return None;
        }
        self.last = Some((text, now));
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Forgets the previous line, so that the next line is always logged.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_window_reports_the_number_of_suppressed_lines() {
        let mut limiter = LogRateLimiter::default();
        let start = Instant::now();
        for _ in 0..MAX_LINES {
            assert_eq!(limiter.allow(start), Some(0));
        }
        assert_eq!(limiter.allow(start), None);
        assert_eq!(limiter.allow(start + WINDOW / 2), None);
        assert_eq!(limiter.allow(start + WINDOW), Some(2));
        assert_eq!(limiter.allow(start + WINDOW), Some(0));
    }
}
