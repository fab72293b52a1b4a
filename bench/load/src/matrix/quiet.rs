//! Repeats a measurement after a pause if other processes, or other virtual machines on the same host, used much of the
//! CPU. Such a measurement says nothing about the system under test.

use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::report::Row;

/// The share of the processors that others may take.
const TAKEN_MAX: f64 = 0.1;
/// So often it is measured at most. The one that others took the least from counts.
const TIMES: usize = 4;
/// How long one waits for them each time.
const PAUSE: Duration = Duration::from_secs(20);

/// For how long one still waits for others, over all measurements. Who has none left measures again at once.
#[derive(Debug)]
pub(super) struct Patience(pub(super) Duration);

impl Patience {
    fn pause(&mut self) {
        let pause = PAUSE.min(self.0);
        self.0 -= pause;
        thread::sleep(pause);
    }
}

/// Measures, and again where others took too much. Whatever went wrong in any of them is kept.
pub(super) fn quiet<T>(
    patience: &mut Patience,
    mut measure: impl FnMut() -> Result<T>,
    row: impl Fn(&mut T) -> &mut Row,
) -> Result<T> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let taken = |row: &Row| (row.foreign_cores + row.stolen_cores) / cores as f64;
    let mut best = measure()?;
    for _ in 1..TIMES {
        let share = taken(row(&mut best));
        if share <= TAKEN_MAX {
            break;
        }
        println!(
            "           other processes used {:.0} % of the CPU: measuring again",
            share * 100.0
        );
        patience.pause();
        let mut other = measure()?;
        if taken(row(&mut other)) < share {
            std::mem::swap(&mut best, &mut other);
        }
        let (kept, dropped) = (&mut row(&mut best).measured, &row(&mut other).measured);
        kept.errors += dropped.errors;
        kept.first_error = kept.first_error.take().or(dropped.first_error.clone());
    }
    Ok(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows of which others took these shares of all processors, one after the other, each with an error: how many were
    /// measured, the share of the one that counts, and its errors.
    fn taken(shares: &[f64]) -> (usize, f64, u64) {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let mut times = 0;
        let row = quiet(
            &mut Patience(Duration::ZERO),
            || {
                let mut row = crate::report::tests::report(&[1]).rows.remove(0);
                row.foreign_cores = 0.0;
                row.stolen_cores = shares[times] * cores;
                row.measured.errors = 1;
                times += 1;
                Ok(row)
            },
            |row| row,
        );
        let row = row.unwrap();
        (times, row.stolen_cores / cores, row.measured.errors)
    }

    #[test]
    fn what_others_disturbed_is_measured_again_and_the_quietest_counts() {
        assert_eq!(taken(&[0.05]), (1, 0.05, 1));
        assert_eq!(taken(&[0.5, 0.0625]), (2, 0.0625, 2));
        assert_eq!(taken(&[0.5, 0.25, 0.75, 0.5]), (4, 0.25, 4));
    }

    #[test]
    fn patience_comes_to_an_end() {
        let mut patience = Patience(Duration::from_millis(5));
        patience.pause();
        assert_eq!(patience.0, Duration::ZERO);
        patience.pause();
    }
}
