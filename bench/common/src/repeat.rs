//! Repeats a measurement if other processes, or other virtual machines on the same host, used much of the CPU. Such a
//! measurement does not reflect the system under test.

use std::time::Duration;
use std::{mem, thread};

use anyhow::Result;

use crate::{Row, Trial};

/// The pause before a measurement is repeated, which gives the other processes time to finish.
const RETRY_PAUSE: Duration = Duration::from_secs(20);

/// The policy for repeating a measurement during which unrelated processes used too much CPU.
#[derive(Debug)]
pub struct RetryPolicy {
    /// A measurement is repeated if unrelated processes and virtual machines used more than this fraction of the CPU.
    pub max_unrelated_cpu_share: f64,
    /// The maximum number of attempts per measurement.
    pub max_attempts: usize,
    /// The remaining time that the benchmark may spend pausing between attempts. Once this time is used up,
    /// measurements are repeated without a pause.
    pub pause_budget: Duration,
}

impl RetryPolicy {
    /// Calls `measure`, and repeats it while unrelated processes use too much CPU. Returns the least disturbed attempt,
    /// with the errors of all attempts added to it. A failed attempt is returned at once.
    pub fn measure_trial(&mut self, mut measure: impl FnMut() -> Result<Trial>) -> Result<Trial> {
        let share = |trial: &Trial| {
            trial
                .rows
                .iter()
                .map(Row::unrelated_cpu_share)
                .fold(0.0, f64::max)
        };

        let mut best = measure()?;
        for _ in 1..self.max_attempts {
            if best.failure.is_some() || share(&best) <= self.max_unrelated_cpu_share {
                break;
            }

            let percent = share(&best) * 100.0;
            println!("           other processes used {percent:.0} % of the CPU: measuring again");
            let pause = RETRY_PAUSE.min(self.pause_budget);
            self.pause_budget -= pause;
            thread::sleep(pause);

            let mut other = measure()?;
            if other.failure.is_some() || share(&other) < share(&best) {
                mem::swap(&mut best, &mut other);
            }

            for dropped in other.rows {
                let kept = best
                    .rows
                    .iter_mut()
                    .find(|row| row.clients == dropped.clients);
                if let Some(kept) = kept.map(|row| &mut row.measured) {
                    kept.errors += dropped.measured.errors;
                    kept.first_error = kept.first_error.take().or(dropped.measured.first_error);
                }
            }
        }
        Ok(best)
    }

    /// Like [`measure_trial`](Self::measure_trial), but for a measurement of a single workload.
    pub fn measure_row(&mut self, mut measure: impl FnMut() -> Result<Row>) -> Result<Row> {
        let mut trial = self.measure_trial(|| Ok(Trial::new(vec![measure()?])))?;
        Ok(trial.rows.remove(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a repeated measurement. Each attempt has one error, and unrelated processes use the next fraction of
    /// the CPU in `shares`. Returns the number of attempts, and the CPU fraction and error count of the result.
    fn simulate_attempts(shares: &[f64]) -> (usize, f64, u64) {
        let cores = thread::available_parallelism().map_or(1, usize::from) as f64;
        let mut repeater = RetryPolicy {
            max_unrelated_cpu_share: 0.1,
            max_attempts: 4,
            pause_budget: Duration::from_millis(5),
        };

        let mut attempts = 0;
        let row = repeater.measure_row(|| {
            let mut row = Row {
                stolen_cores: shares[attempts] * cores,
                ..Row::default()
            };
            row.measured.errors = 1;
            attempts += 1;
            Ok(row)
        });

        assert_eq!(repeater.pause_budget.is_zero(), attempts > 1);
        let row = row.unwrap();
        (attempts, row.unrelated_cpu_share(), row.measured.errors)
    }

    #[test]
    fn the_least_disturbed_attempt_is_kept() {
        assert_eq!(simulate_attempts(&[0.0625]), (1, 0.0625, 1));
        assert_eq!(simulate_attempts(&[0.5, 0.0625]), (2, 0.0625, 2));
        assert_eq!(simulate_attempts(&[0.5, 0.25, 0.75, 0.5]), (4, 0.25, 4));
    }
}
