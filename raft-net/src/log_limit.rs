//! Rate limits for log lines that other hosts can trigger.

use std::time::{Duration, Instant};

const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(10);
const MAX_LINES_PER_WINDOW: u32 = 10;
/// After this time, a repeated line is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Allows ten log lines in ten seconds, and counts the suppressed ones.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    window_start: Option<Instant>,
    logged_count: u32,
    suppressed_count: u64,
}

impl LogRateLimiter {
    /// Returns `None` if the line must be suppressed. Otherwise, returns how many were suppressed before it.
    pub fn allow(&mut self, now: Instant) -> Option<u64> {
        let is_new_window = self
            .window_start
            .is_none_or(|start| now.duration_since(start) >= RATE_LIMIT_WINDOW);
        if is_new_window {
            self.window_start = Some(now);
            self.logged_count = 0;
        }

        if self.logged_count == MAX_LINES_PER_WINDOW {
            self.suppressed_count += 1;
            return None;
        }

        self.logged_count += 1;
        Some(std::mem::take(&mut self.suppressed_count))
    }
}

/// Suppresses a log line if it repeats the previous line within 30 seconds.
#[derive(Debug, Default)]
pub struct RepeatFilter {
    last_line: Option<(String, Instant)>,
    suppressed_count: u64,
}

impl RepeatFilter {
    /// Returns `None` if the line must be suppressed. Otherwise, returns how many were suppressed before it.
    pub fn allow(&mut self, now: Instant, text: String) -> Option<u64> {
        if let Some((last, at)) = &self.last_line
            && *last == text
            && now.duration_since(*at) < REPEAT_INTERVAL
        {
            self.suppressed_count += 1;
            return None;
        }

        self.last_line = Some((text, now));
        Some(std::mem::take(&mut self.suppressed_count))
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
        for _ in 0..MAX_LINES_PER_WINDOW {
            assert_eq!(limiter.allow(start), Some(0));
        }
        assert_eq!(limiter.allow(start), None);
        assert_eq!(limiter.allow(start + RATE_LIMIT_WINDOW / 2), None);
        assert_eq!(limiter.allow(start + RATE_LIMIT_WINDOW), Some(2));
        assert_eq!(limiter.allow(start + RATE_LIMIT_WINDOW), Some(0));
    }
}
