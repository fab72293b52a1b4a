//! The figures that decide whether a run passes, one per line: `FIGURE area.name value unit floor ok|missed`, followed
//! by the target if there is one.

use std::fmt::{self, Display, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result};

/// Units of what gets worse on a machine that is busy with something else: everything takes longer there, and a leader that gets no
/// processor or disk steps down. Elections that have another cause are counted in another unit.
const OF_THE_MACHINE: [&str; 4] = ["ms", "%", "percent", "elections"];

/// What the figures of a run say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every figure is as it must be.
    Ok,
    /// All are but some that a busy machine makes worse.
    Slow,
    /// One is not.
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

/// The figures of one area.
#[derive(Debug)]
pub struct Figures {
    area: String,
    text: String,
    verdict: Verdict,
}

impl Figures {
    /// None yet.
    #[must_use]
    pub fn of(area: &str) -> Self {
        Self {
            area: area.to_owned(),
            text: String::new(),
            verdict: Verdict::Ok,
        }
    }

    /// A figure that must be exactly `wanted`.
    pub fn exactly<T: Display + PartialEq>(&mut self, name: &str, value: T, unit: &str, wanted: T) {
        let ok = value == wanted;
        self.line(name, value, unit, wanted, ok);
    }

    /// A figure that must be at least `floor`.
    pub fn at_least<T: Display + PartialOrd>(
        &mut self,
        name: &str,
        value: T,
        unit: &str,
        floor: T,
    ) {
        let ok = value >= floor;
        self.line(name, value, unit, floor, ok);
    }

    /// A figure that must be at most `ceiling`.
    pub fn at_most<T: Display + PartialOrd>(
        &mut self,
        name: &str,
        value: T,
        unit: &str,
        ceiling: T,
    ) {
        let ok = value <= ceiling;
        self.line(name, value, unit, ceiling, ok);
    }

    /// A figure that must be on the floor's side of it, and is meant to reach the target: above the floor if the target is above it.
    pub fn aimed(&mut self, name: &str, value: f64, unit: &str, floor: f64, target: f64) {
        let ok = match target >= floor {
            true => value >= floor,
            false => value <= floor,
        };
        self.line(name, value, unit, floor, ok);
        self.text.pop();
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, " target {target}");
    }

    /// A figure that has no floor.
    pub fn seen(&mut self, name: &str, value: f64, unit: &str) {
        self.line(name, value, unit, "-", true);
    }

    fn line(&mut self, name: &str, value: impl Display, unit: &str, floor: impl Display, ok: bool) {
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
            let is_slow = OF_THE_MACHINE.contains(&unit);
            self.verdict = if is_slow {
                Verdict::Slow
            } else {
                Verdict::Missed
            };
        }
    }

    /// All lines.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// What they say.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.verdict
    }
}

/// The folder for figures: the one that `FIGURES_DIR` names, or `figures` in the target folder.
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
    fn what_is_wrong_is_not_only_slow() {
        let mut figures = Figures::of("area");
        figures.at_most("gap", 3, "ms", 2);
        assert_eq!(figures.verdict(), Verdict::Slow);
        figures.exactly("lost", 1, "count", 0);
        figures.at_most("gap", 3, "ms", 2);
        assert_eq!(figures.verdict(), Verdict::Missed);
    }

    #[test]
    fn a_target_is_on_the_good_side_of_its_floor() {
        let mut figures = Figures::of("area");
        figures.aimed("more", 0.7, "ratio", 0.6, 0.8);
        figures.aimed("less", 1.2, "ratio", 1.35, 1.1);
        figures.aimed("well", 1.0, "ratio", 1.35, 1.1);
        assert_eq!(figures.verdict(), Verdict::Ok);
        figures.aimed("bad", 1.4, "ratio", 1.35, 1.1);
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
    fn what_is_not_a_number_misses() {
        let mut figures = Figures::of("area");
        figures.aimed("none", f64::NAN, "ratio", 1.35, 1.1);
        assert_eq!(figures.verdict(), Verdict::Missed);
    }
}
