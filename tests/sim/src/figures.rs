//! The measurements that decide whether a run passes, one per line: `FIGURE area.name value unit limit ok|missed`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

/// The measurements of one test program. Each measurement is printed when it is added.
#[derive(Debug)]
pub struct Metrics {
    name_prefix: &'static str,
    report_text: String,
    are_within_limits: bool,
}

impl Metrics {
    /// Creates an empty list of measurements whose names start with the prefix `area`.
    #[must_use]
    pub fn new(area: &'static str) -> Self {
        Self {
            name_prefix: area,
            report_text: String::new(),
            are_within_limits: true,
        }
    }

    /// Adds a measurement that must be at least `min`.
    pub fn add_at_least(&mut self, name: &str, value: u64, unit: &str, min: u64) {
        self.add(name, value, unit, min, value >= min);
    }

    /// Adds a measurement that must be at most `max`.
    pub fn add_at_most(&mut self, name: &str, value: u64, unit: &str, max: u64) {
        self.add(name, value, unit, max, value <= max);
    }

    fn add(&mut self, name: &str, value: u64, unit: &str, limit: u64, ok: bool) {
        let (area, vote_result) = (self.name_prefix, if ok { "ok" } else { "missed" });
        let line = format!("FIGURE {area}.{name} {value} {unit} {limit} {vote_result}\n");
        print!("{line}");
        self.report_text += &line;
        self.are_within_limits &= ok;
    }

    /// Writes the file `name` in the folder `FIGURES_DIR`, if that variable is set. Returns whether all measurements
    /// are within their limits.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_file(&self, name: &str) -> Result<bool> {
        if let Some(folder) = std::env::var_os("FIGURES_DIR").map(PathBuf::from) {
            let file = folder.join(name);
            fs::create_dir_all(&folder)
                .and_then(|()| fs::write(&file, &self.report_text))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(self.are_within_limits)
    }
}
