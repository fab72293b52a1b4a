//! Reports the measurements that decide whether a run passes. Each measurement is printed on one line, as `FIGURE
//! area.name value unit limit ok|unmet|missed`. The target value follows, if there is one. A measurement without a
//! limit or a target ends after its unit.

use std::fmt::{self, Display, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result};

/// The units of measurements that depend on the machine's speed: times, and percentages of other times.
const TIME_UNITS: [&str; 4] = ["s", "ms", "%", "percent"];

/// The overall result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every measurement is within its limit.
    Ok,
    /// At least one measurement missed its limit.
    Failed,
}

impl Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Failed => "failed",
        })
    }
}

/// A list of measurements whose names share a prefix.
#[derive(Clone, Debug)]
pub struct Measurements {
    name_prefix: String,
    report_text: String,
    overall_result: Outcome,
    has_time_limits: bool,
}

impl Measurements {
    /// Returns an empty list of measurements whose names start with the prefix `area`.
    #[must_use]
    pub fn new(area: &str) -> Self {
        Self {
            name_prefix: area.to_owned(),
            report_text: String::new(),
            overall_result: Outcome::Ok,
            has_time_limits: true,
        }
    }

    /// Like [`new`](Self::new), but ignores the limits of measurements in `s`, `ms`, `%` and `percent`, so that the
    /// result does not depend on the machine's speed.
    #[must_use]
    pub fn without_time_limits(area: &str) -> Self {
        Self {
            has_time_limits: false,
            ..Self::new(area)
        }
    }

    /// Adds a measurement that must be exactly `wanted`.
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

    /// Adds a measurement that must be at least `floor`.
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

    /// Adds a measurement that must be at most `ceiling`.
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

    /// Adds a measurement that must not be worse than `limit`, and that should reach `target`. Higher values are better
    /// if the target is at or above the limit. NaN always fails.
    pub fn add_with_target(&mut self, name: &str, value: f64, unit: &str, limit: f64, target: f64) {
        let higher_is_better = target >= limit;
        if higher_is_better {
            self.add_at_least(name, value, unit, limit);
        } else {
            self.add_at_most(name, value, unit, limit);
        }
        self.append_target(value, target, higher_is_better);
    }

    /// Adds a measurement that has no limit, but should reach `target`. Only NaN fails.
    pub fn add_target_only(
        &mut self,
        name: &str,
        value: f64,
        unit: &str,
        target: f64,
        is_higher_better: bool,
    ) {
        self.push_line(name, value, unit, "-", !value.is_nan());
        self.append_target(value, target, is_higher_better);
    }

    fn append_target(&mut self, value: f64, target: f64, is_higher_better: bool) {
        self.report_text.pop();
        let is_off = if is_higher_better {
            value < target
        } else {
            value > target
        };
        if is_off && let Some(line) = self.report_text.strip_suffix("ok") {
            self.report_text = format!("{line}unmet");
        }
        // Writing to a string cannot fail.
        let _ = writeln!(self.report_text, " target {target}");
    }

    /// Adds a measurement that is only reported and has no limit.
    pub fn add_without_limit(&mut self, name: &str, value: impl Display, unit: &str) {
        // Round floats to three decimals. Integers are printed unchanged.
        let rounded = format!("{value:.3}");
        let value = rounded.strip_suffix(".000").unwrap_or(&rounded);
        let area = &self.name_prefix;
        let _ = writeln!(self.report_text, "FIGURE {area}.{name} {value} {unit}");
    }

    fn push_line(
        &mut self,
        name: &str,
        value: impl Display,
        unit: &str,
        floor: impl Display,
        ok: bool,
    ) {
        self.add_without_limit(name, value, unit);
        if !self.has_time_limits && TIME_UNITS.contains(&unit) {
            return;
        }

        self.report_text.pop();
        let verdict = if ok { "ok" } else { "missed" };
        let _ = writeln!(self.report_text, " {floor} {verdict}");
        if !ok {
            self.overall_result = Outcome::Failed;
        }
    }

    /// Returns the measurements, one per line.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.report_text
    }

    /// Returns the overall result of the measurements so far.
    #[must_use]
    pub fn overall_result(&self) -> Outcome {
        self.overall_result
    }
}

/// Returns the folder for measurement files: `FIGURES_DIR` if that variable is set, otherwise `figures` in the target
/// folder.
#[must_use]
pub fn measurements_folder(target: &Path) -> PathBuf {
    env::var_os("FIGURES_DIR").map_or_else(|| target.join("figures"), PathBuf::from)
}

/// Writes `text` to the file `name` in the folder for measurement files.
pub fn write_measurements(name: &str, text: &str, target: &Path) -> Result<()> {
    let folder = measurements_folder(target);
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let file = folder.join(name);
    fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_on_time_can_be_ignored() {
        let mut figures = Measurements::new("area");
        figures.add_at_most("gap", 3, "ms", 2);
        assert_eq!(figures.overall_result(), Outcome::Failed);

        let mut figures = Measurements::without_time_limits("area");
        figures.add_at_most("gap", 3, "ms", 2);
        assert_eq!(figures.text(), "FIGURE area.gap 3 ms\n");
        assert_eq!(figures.overall_result(), Outcome::Ok);
        figures.add_exactly("lost", 1, "count", 0);
        assert_eq!(figures.overall_result(), Outcome::Failed);
    }

    #[test]
    fn the_target_determines_the_direction_of_the_limit() {
        let mut figures = Measurements::new("area");
        figures.add_with_target("more", 0.7, "ratio", 0.6, 0.8);
        figures.add_with_target("less", 1.2, "ratio", 1.35, 1.1);
        figures.add_with_target("well", 1.0, "ratio", 1.35, 1.1);
        figures.add_target_only("pause", 2.0, "ratio", 1.0, false);
        assert_eq!(figures.overall_result(), Outcome::Ok);
        figures.add_without_limit("plain", 7, "count");
        figures.add_with_target("bad", 1.4, "ratio", 1.35, 1.1);
        assert_eq!(figures.overall_result(), Outcome::Failed);
        assert_eq!(
            figures.text().lines().collect::<Vec<_>>(),
            [
                "FIGURE area.more 0.700 ratio 0.6 unmet target 0.8",
                "FIGURE area.less 1.200 ratio 1.35 unmet target 1.1",
                "FIGURE area.well 1 ratio 1.35 ok target 1.1",
                "FIGURE area.pause 2 ratio - unmet target 1",
                "FIGURE area.plain 7 count",
                "FIGURE area.bad 1.400 ratio 1.35 missed target 1.1",
            ]
        );
    }

    #[test]
    fn nan_never_meets_a_limit() {
        let mut figures = Measurements::new("area");
        figures.add_with_target("none", f64::NAN, "ratio", 1.35, 1.1);
        assert_eq!(figures.overall_result(), Outcome::Failed);
    }
}
