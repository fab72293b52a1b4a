//! Compares the log time (the timestamp that a leader assigns to each command) with the real time.
//!
//! A leader assigns a log time to a command after the command is proposed and before any node applies it. So each
//! command gives a lower and an upper bound for the offset of the log time from the real time. The offset must never
//! grow (`time-not-fast`). While only one node has a fault, the offset must not shrink within a term, and may shrink by
//! at most [`MAX_LAG_PER_ELECTION_MS`] per leader change (`time-advances`).

/// How far the timestamps in the log may fall behind the real time per leader change, in milliseconds: twice the
/// longest election timeout.
const MAX_LAG_PER_ELECTION_MS: i64 = 800;
/// The allowance for rounding and clock granularity, in milliseconds.
const TOLERANCE_MS: i64 = 25;

/// Tracks the offset of the log time (the timestamp that a leader assigns to each command) from the real time. All
/// times are in milliseconds.
#[derive(Default)]
pub(crate) struct LogTimeChecker {
    /// The upper bound for how far the timestamps in the log are ahead of the real time. `min_offset_ms` is the lower
    /// bound.
    max_offset_ms: Option<i64>,
    min_offset_ms: Option<i64>,
    /// The term of the last command.
    term: u64,
    /// The log time of the last command, and of the last one in an earlier term.
    last_time_ms: i64,
    term_floor_ms: i64,
    /// The number of elections since the last command, or `None` if several nodes may have had faults.
    elections_since_command: Option<i64>,
    is_single_fault_phase: bool,
}

impl LogTimeChecker {
    /// Starts the phase in which at most one node has a fault.
    pub(crate) fn begin_single_fault_phase(&mut self) {
        self.is_single_fault_phase = true;
    }

    /// Allows the timestamps in the log to fall behind the real time by `ms` milliseconds, because they need not
    /// advance while the leader is paused.
    pub(crate) fn record_leader_pause(&mut self, ms: u64) {
        self.min_offset_ms = self.min_offset_ms.map(|min_offset| min_offset - ms as i64);
    }

    pub(crate) fn record_election(&mut self) {
        self.elections_since_command = self.elections_since_command.map(|count| count + 1);
    }

    /// Checks the timestamp that the leader assigned to the next command against the real times at which the command
    /// was proposed and applied.
    pub(crate) fn check_timestamp(
        &mut self,
        (term, log_time): (u64, i64),
        (proposed, applied): (i64, i64),
    ) -> Result<(), String> {
        let min_offset = log_time - applied;
        let max_offset = log_time - proposed;

        if self.term != term {
            self.term = term;
            self.term_floor_ms = self.last_time_ms;
            let allowed = self
                .elections_since_command
                .map(|count| count.max(1) * MAX_LAG_PER_ELECTION_MS);
            self.min_offset_ms = self
                .min_offset_ms
                .zip(allowed)
                .map(|(min_offset, lost)| min_offset - lost);
        }
        self.elections_since_command = self.is_single_fault_phase.then_some(0);

        let gained = self.max_offset_ms.map_or(0, |before| min_offset - before);
        let lost = self.min_offset_ms.map_or(0, |before| before - max_offset);
        self.max_offset_ms = Some(
            self.max_offset_ms
                .map_or(max_offset, |before| before.min(max_offset)),
        );
        self.last_time_ms = log_time;
        // If a new leader's clock is behind the log, the log time stands still until that clock has caught up.
        if log_time > self.term_floor_ms {
            self.min_offset_ms = self.min_offset_ms.max(Some(min_offset));
        }

        if gained > TOLERANCE_MS {
            return Err(format!(
                "time-not-fast: the log time has gained {gained} ms"
            ));
        }
        if lost > TOLERANCE_MS {
            return Err(format!(
                "time-advances: the log time has lost {lost} ms too much"
            ));
        }
        Ok(())
    }
}
