//! Compares the log time of commands with the real time.
//!
//! A leader assigns a log time to a command after the command is proposed and before any node applies it. So each
//! command gives a lower and an upper bound for the offset of the log time from the real time. The offset must never
//! grow (`time-not-fast`). While only one node has a fault, the offset must not shrink within a term, and may shrink by
//! at most [`MAX_LOSS_PER_ELECTION_MS`] per leader change (`time-advances`).

/// How far the log time may fall behind per leader change, in milliseconds: twice the longest election timeout.
const MAX_LOSS_PER_ELECTION_MS: i64 = 800;
/// The allowance for rounding and clock granularity, in milliseconds.
const TOLERANCE_MS: i64 = 25;

/// Tracks the offset of the log time from the real time. All times are in milliseconds.
#[derive(Default)]
pub(crate) struct LogTime {
    /// The upper and lower bounds for how far the log time is ahead of the real time.
    max_offset: Option<i64>,
    min_offset: Option<i64>,
    /// The term of the last command.
    term: u64,
    /// The number of elections since the last command, or `None` if several nodes may have had faults.
    elections: Option<i64>,
    is_single_fault_phase: bool,
}

impl LogTime {
    /// Starts the phase in which at most one node has a fault.
    pub(crate) fn begin_single_fault_phase(&mut self) {
        self.is_single_fault_phase = true;
    }

    /// Allows the log time to fall behind by `ms` milliseconds, because it need not advance while the leader is paused.
    pub(crate) fn leader_paused(&mut self, ms: u64) {
        self.min_offset = self.min_offset.map(|min_offset| min_offset - ms as i64);
    }

    pub(crate) fn record_election(&mut self) {
        self.elections = self.elections.map(|count| count + 1);
    }

    /// Checks the log time of the next command against the real times at which it was proposed and applied.
    pub(crate) fn check(
        &mut self,
        (term, log_time): (u64, i64),
        (proposed, applied): (i64, i64),
    ) -> Result<(), String> {
        let (min_offset, max_offset) = (log_time - applied, log_time - proposed);
        if std::mem::replace(&mut self.term, term) != term {
            let allowed = self
                .elections
                .map(|count| count.max(1) * MAX_LOSS_PER_ELECTION_MS);
            self.min_offset = self
                .min_offset
                .zip(allowed)
                .map(|(min_offset, lost)| min_offset - lost);
        }
        self.elections = self.is_single_fault_phase.then_some(0);
        let gained = self.max_offset.map_or(0, |before| min_offset - before);
        let lost = self.min_offset.map_or(0, |before| before - max_offset);
        self.max_offset = Some(
            self.max_offset
                .map_or(max_offset, |before| before.min(max_offset)),
        );
        self.min_offset = self.min_offset.max(Some(min_offset));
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
