//! Compares the log time of commands with the real time.
//!
//! A leader gives a command its time after the command was proposed, and before any node applies it. So each command
//! limits from both sides how far the log time is ahead of the real time. That difference must never grow
//! (`time-not-fast`). It must not shrink within a term, and by at most [`ELECTION`] for each change of leader while
//! only one node has a fault (`time-advances`).

/// The log time that a change of leader may lose, in milliseconds: two of the longest election timeouts.
const ELECTION: i64 = 800;
/// The error from rounding and from the ticks of the clock, in milliseconds.
const ROUNDING: i64 = 25;

/// See the [module](self). All times are in milliseconds.
#[derive(Default)]
pub(crate) struct LogTime {
    /// The upper and lower bounds for how far the log time is ahead of the real time.
    most: Option<i64>,
    least: Option<i64>,
    /// The term of the last command.
    term: u64,
    /// The number of elections since the last command, or `None` if several nodes may have had faults.
    elections: Option<i64>,
    is_calm: bool,
}

impl LogTime {
    /// From now on, at most one node has a fault.
    pub(crate) fn calm(&mut self) {
        self.is_calm = true;
    }

    /// Allows the log time to fall behind by `ms`, because it need not advance while the leader is paused.
    pub(crate) fn leader_paused(&mut self, ms: u64) {
        self.least = self.least.map(|least| least - ms as i64);
    }

    pub(crate) fn elected(&mut self) {
        self.elections = self.elections.map(|count| count + 1);
    }

    /// Checks the next command, which was proposed and applied at these times.
    pub(crate) fn check(
        &mut self,
        (term, log_time): (u64, i64),
        (proposed, applied): (i64, i64),
    ) -> Result<(), String> {
        let (least, most) = (log_time - applied, log_time - proposed);
        if std::mem::replace(&mut self.term, term) != term {
            let allowed = self.elections.map(|count| count.max(1) * ELECTION);
            self.least = self.least.zip(allowed).map(|(least, lost)| least - lost);
        }
        self.elections = self.is_calm.then_some(0);
        let gained = self.most.map_or(0, |before| least - before);
        let lost = self.least.map_or(0, |before| before - most);
        self.most = Some(self.most.map_or(most, |before| before.min(most)));
        self.least = self.least.max(Some(least));
        if gained > ROUNDING {
            return Err(format!(
                "time-not-fast: the log time has gained {gained} ms"
            ));
        }
        if lost > ROUNDING {
            return Err(format!(
                "time-advances: the log time has lost {lost} ms too much"
            ));
        }
        Ok(())
    }
}
