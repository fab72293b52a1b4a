//! Figures are the measurements that decide whether a run passes. Each is printed on one line, as
//! `FIGURE area.name value unit floor ok|missed`, where `floor` is the limit. The target follows, if there is one.

use std::fmt::{self, Display, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result};

/// The units of figures that get worse on a busy machine: everything takes longer, and a starved leader steps down.
/// Elections with other causes are counted in a different unit.
const LOAD_SENSITIVE_UNITS: [&str; 4] = ["ms", "%", "percent", "elections"];

/// The overall result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every figure is within its limit.
    Ok,
    /// Only figures that get worse on a busy machine missed their limits.
    Slow,
    /// At least one other figure missed its limit.
    Missed,
}

impl Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Slow => "too slow",
            Self::Missed => "failed",
        })
    }
}

/// A list of figures whose names share a prefix, which is called the area.
#[derive(Debug)]
pub struct Figures {
    area: String,
    text: String,
    verdict: Verdict,
}

impl Figures {
    /// Returns an empty list for `area`.
    #[must_use]
    pub fn of(area: &str) -> Self {
        Self {
            area: area.to_owned(),
            text: String::new(),
            verdict: Verdict::Ok,
        }
    }

    /// Adds a figure that must be exactly `wanted`.
    pub fn add_exactly<T: Display + PartialEq>(
        &mut self,
        name: &str,
        value: T,
        unit: &str,
        wanted: T,
    ) {
        let ok = value == wanted;
        self.push_line(name, value, unit, wanted, ok);
    }

    /// Adds a figure that must be at least `floor`.
    pub fn add_at_least<T: Display + PartialOrd>(
        &mut self,
        name: &str,
        value: T,
        unit: &str,
        floor: T,
    ) {
        let ok = value >= floor;
        self.push_line(name, value, unit, floor, ok);
    }

    /// Adds a figure that must be at most `ceiling`.
    pub fn add_at_most<T: Display + PartialOrd>(
        &mut self,
        name: &str,
        value: T,
        unit: &str,
        ceiling: T,
    ) {
        let ok = value <= ceiling;
        self.push_line(name, value, unit, ceiling, ok);
    }

    /// Adds a figure that must not be worse than the limit `floor`, if there is one, and that should reach `target`.
    /// Higher values are better if the target is at or above the limit. NaN always fails.
    pub fn add_with_target(
        &mut self,
        name: &str,
        value: f64,
        unit: &str,
        floor: impl Into<Option<f64>>,
        target: f64,
    ) {
        match floor.into() {
            Some(floor) if target >= floor => self.add_at_least(name, value, unit, floor),
            Some(floor) => self.add_at_most(name, value, unit, floor),
            None => self.push_line(name, value, unit, "-", !value.is_nan()),
        }
        self.text.pop();
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, " target {target}");
    }

    /// Adds a figure that is only reported and has no limit.
    pub fn add_without_limit(&mut self, name: &str, value: f64, unit: &str) {
        self.push_line(name, value, unit, "-", true);
    }

    fn push_line(
        &mut self,
        name: &str,
        value: impl Display,
        unit: &str,
        floor: impl Display,
        ok: bool,
    ) {
        // Integers ignore the precision.
        let value = format!("{value:.3}");
        let value = value.strip_suffix(".000").unwrap_or(&value);
        let verdict = if ok { "ok" } else { "missed" };
        let area = &self.area;
        let _ = writeln!(
            self.text,
            "FIGURE {area}.{name} {value} {unit} {floor} {verdict}"
        );
        if !ok && self.verdict != Verdict::Missed {
            let is_slow = LOAD_SENSITIVE_UNITS.contains(&unit);
            self.verdict = if is_slow {
                Verdict::Slow
            } else {
                Verdict::Missed
            };
        }
    }

    /// Returns the figures, one per line.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the overall result of the figures so far.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.verdict
    }
}

/// Returns the folder for figures: `FIGURES_DIR` if it is set, otherwise `figures` in the target folder.
#[must_use]
pub fn figures_folder(target: &Path) -> PathBuf {
    env::var_os("FIGURES_DIR").map_or_else(|| target.join("figures"), PathBuf::from)
}

/// Writes a file to the folder for figures.
pub fn write_figures(name: &str, text: &str, target: &Path) -> Result<()> {
    let folder = figures_folder(target);
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let file = folder.join(name);
    fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_takes_precedence_over_slow() {
        let mut figures = Figures::of("area");
        figures.add_at_most("gap", 3, "ms", 2);
        assert_eq!(figures.verdict(), Verdict::Slow);
        figures.add_exactly("lost", 1, "count", 0);
        figures.add_at_most("gap", 3, "ms", 2);
        assert_eq!(figures.verdict(), Verdict::Missed);
    }

    #[test]
    fn the_target_determines_the_direction_of_the_limit() {
        let mut figures = Figures::of("area");
        figures.add_with_target("more", 0.7, "ratio", 0.6, 0.8);
        figures.add_with_target("less", 1.2, "ratio", 1.35, 1.1);
        figures.add_with_target("well", 1.0, "ratio", 1.35, 1.1);
        assert_eq!(figures.verdict(), Verdict::Ok);
        figures.add_with_target("bad", 1.4, "ratio", 1.35, 1.1);
        assert_eq!(figures.verdict(), Verdict::Missed);
        assert_eq!(
            figures.text().lines().collect::<Vec<_>>(),
            [
                "FIGURE area.more 0.700 ratio 0.6 ok target 0.8",
                "FIGURE area.less 1.200 ratio 1.35 ok target 1.1",
                "FIGURE area.well 1 ratio 1.35 ok target 1.1",
                "FIGURE area.bad 1.400 ratio 1.35 missed target 1.1",
            ]
        );
    }

    #[test]
    fn nan_never_meets_a_limit() {
        let mut figures = Figures::of("area");
        figures.add_with_target("none", f64::NAN, "ratio", 1.35, 1.1);
        assert_eq!(figures.verdict(), Verdict::Missed);
    }
}
