//! The measurements that decide whether a run passes, one per line: `FIGURE area.name value unit limit ok|missed`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

/// The measurements of one test program. Each measurement is printed when it is added.
#[derive(Debug)]
pub struct Figures {
    area: &'static str,
    lines: String,
    all_ok: bool,
}

impl Figures {
    /// Starts an empty list. `area` is the prefix of all names.
    #[must_use]
    pub fn new(area: &'static str) -> Self {
        Self {
            area,
            lines: String::new(),
            all_ok: true,
        }
    }

    /// Adds a measurement that must be at least `min`.
    pub fn at_least(&mut self, name: &str, value: u64, unit: &str, min: u64) {
        self.add(name, value, unit, min, value >= min);
    }

    /// Adds a measurement that must be at most `max`.
    pub fn at_most(&mut self, name: &str, value: u64, unit: &str, max: u64) {
        self.add(name, value, unit, max, value <= max);
    }

    fn add(&mut self, name: &str, value: u64, unit: &str, limit: u64, ok: bool) {
        let (area, vote_result) = (self.area, if ok { "ok" } else { "missed" });
        let line = format!("FIGURE {area}.{name} {value} {unit} {limit} {vote_result}\n");
        print!("{line}");
        self.lines += &line;
        self.all_ok &= ok;
    }

    /// Writes the file `name` in the folder `FIGURES_DIR`, if that variable is set. Returns whether all measurements
    /// are within their limits.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, name: &str) -> Result<bool> {
        if let Some(folder) = std::env::var_os("FIGURES_DIR").map(PathBuf::from) {
            let file = folder.join(name);
            fs::create_dir_all(&folder)
                .and_then(|()| fs::write(&file, &self.lines))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(self.all_ok)
    }
}
