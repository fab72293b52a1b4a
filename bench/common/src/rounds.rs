//! Runs a benchmark in several rounds. Runs each group of measurements once per round, and saves the results so that an
//! interrupted run can resume.
//!
//! Invariants:
//! - Groups never run concurrently.
//! - Every second round runs in reverse order, so that gradual changes in machine speed favour no group.
//! - Saved results are reused only by the same executables with the same settings.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::{Row, current_executable};

/// The results of one group in one round. A group is a list of measurements on one system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// The number of the benchmark round, starting at 0. [`Rounds::run`] sets this field.
    pub round: usize,
    /// The name of the group of measurements. [`Rounds::run`] sets this field.
    pub group: String,
    /// The result of each workload that was measured.
    pub rows: Vec<Row>,
    /// Additional measured values by name, such as the duration of a restart.
    pub numbers: BTreeMap<String, f64>,
    /// Whether every subscriber received all commands.
    pub delivered: bool,
    /// The error that prevented some or all of the measurements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Trial {
    /// Creates a successful trial from the results of its workloads.
    pub fn new(rows: Vec<Row>) -> Self {
        Self {
            round: 0,
            group: String::new(),
            rows,
            numbers: BTreeMap::new(),
            delivered: true,
            failure: None,
        }
    }
}

/// The results of a benchmark run so far: one [`Trial`] for each group of measurements in each round.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The file in which the trials are saved, as one line of JSON each.
    file: PathBuf,
    /// The trials in the order in which they were measured.
    pub trials: Vec<Trial>,
}

impl Rounds {
    /// Loads the trials that an interrupted run saved in `folder`. They are discarded if `settings`, this executable or
    /// one of `other_programs` has changed since.
    pub fn resume(folder: &Path, settings: &str, other_programs: &[&Path]) -> Result<Self> {
        let mut hash = DefaultHasher::new();
        settings.hash(&mut hash);
        for program in [&[current_executable()?.as_path()], other_programs].concat() {
            let bytes =
                fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
            bytes.hash(&mut hash);
        }
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let file = folder.join(format!("{:016x}.jsonl", hash.finish()));
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", file.display()))?,
        };
        // If the last line of the file is truncated, the trial on that line is measured again.
        let trials = text
            .lines()
            .map_while(|line| serde_json::from_str(line).ok())
            .collect();
        Ok(Self { file, trials })
    }

    /// Calls `measure` for each trial that is not saved yet, passing the round and the index in `groups`. This function
    /// prints the rows of saved trials; `measure` must print the new ones.
    pub fn run(
        &mut self,
        rounds: usize,
        groups: &[String],
        mut measure: impl FnMut(usize, usize) -> Result<Trial>,
    ) -> Result<()> {
        println!("{}", Row::TABLE_HEADER);
        for round in 0..rounds {
            let mut order: Vec<_> = groups.iter().enumerate().collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for (index, group) in order {
                println!("round {} of {rounds}, {group}", round + 1);
                if let Some(saved) = self.find_trial(round, group) {
                    saved.rows.iter().for_each(|row| println!("{row}"));
                    continue;
                }

                let mut trial =
                    measure(round, index).with_context(|| format!("measuring {group}"))?;
                trial.round = round;
                trial.group = group.clone();
                self.trials.push(trial);
                self.save()
                    .with_context(|| format!("cannot write {}", self.file.display()))?;
            }
        }
        Ok(())
    }

    /// Saves all trials. The whole file is rewritten, because lines appended after a truncated line would be
    /// unreadable.
    fn save(&self) -> Result<()> {
        let mut text = String::new();
        for trial in &self.trials {
            text += &(serde_json::to_string(trial)? + "\n");
        }
        let temporary = self.file.with_extension("new");
        fs::write(&temporary, text)?;
        Ok(fs::rename(&temporary, &self.file)?)
    }

    /// Returns the trial of a group in a round, if it was measured.
    pub fn find_trial(&self, round: usize, group: &str) -> Option<&Trial> {
        self.trials
            .iter()
            .find(|trial| trial.round == round && trial.group == group)
    }

    /// Returns the workload results from all rounds, for every group whose name satisfies `matches`.
    pub fn rows(&self, matches: impl Fn(&str) -> bool) -> impl Iterator<Item = &Row> {
        let trials = self
            .trials
            .iter()
            .filter(move |trial| matches(&trial.group));
        trials.flat_map(|trial| &trial.rows)
    }

    /// Computes `value` for each round, and skips the rounds for which it returns `None`.
    pub fn values_per_round(&self, value: impl Fn(usize) -> Option<f64>) -> Vec<f64> {
        let rounds = self.trials.iter().map(|trial| trial.round + 1).max();
        (0..rounds.unwrap_or(0)).filter_map(value).collect()
    }

    /// Deletes the saved trials, so that the next run starts from the beginning.
    pub fn delete_saved_trials(self) -> Result<()> {
        fs::remove_file(&self.file)
            .with_context(|| format!("cannot remove {}", self.file.display()))
    }

    /// Adds a trial without saving it, for tests.
    pub fn insert_trial(&mut self, round: usize, group: &str, rows: Vec<Row>) -> &mut Trial {
        let index = self.trials.len();
        let group = group.to_owned();
        self.trials.push(Trial {
            round,
            group,
            ..Trial::new(rows)
        });
        &mut self.trials[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_alternate_and_only_missing_trials_are_measured() {
        let folder = tempfile::tempdir().unwrap();
        let run = |settings| {
            let mut rounds = Rounds::resume(folder.path(), settings, &[]).unwrap();
            let mut measured = Vec::new();
            let measure = |round, group| {
                measured.push((round, group));
                Ok(Trial::new(vec![Row::default()]))
            };
            rounds.run(2, &["a".into(), "b".into()], measure).unwrap();
            (measured, rounds)
        };
        let (measured, first) = run("settings");
        assert_eq!(measured, [(0, 0), (0, 1), (1, 1), (1, 0)]);

        let text = fs::read_to_string(&first.file).unwrap();
        fs::write(&first.file, &text[..text.len() - 20]).unwrap();
        assert_eq!(run("settings").0, [(1, 0)]);
        let (measured, resumed) = run("settings");
        assert_eq!((measured.len(), resumed.trials), (0, first.trials));
        assert_eq!(run("other settings").0.len(), 4);
    }
}
