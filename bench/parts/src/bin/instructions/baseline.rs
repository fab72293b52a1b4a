//! Saves instruction and allocation counts as a baseline, and compares the current counts with that baseline.
//!
//! Counts vary slightly with the compiler, C library and processor. The file therefore records the toolchain, and the
//! tolerance is wider if the current toolchain differs.

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::callgrind::ComponentCost;
use crate::measured::NODE_WITH_SERVER;

/// The fraction by which an instruction or allocation count may exceed its baseline.
const RELATIVE_TOLERANCE: f64 = 0.03;
/// The relative tolerance for the node with a server. Its baseline comes from the same run, so both counts vary.
const SERVER_TOLERANCE: f64 = 0.05;
/// An additional tolerance in instructions or allocations per commit, which matters for counts close to zero.
const ABSOLUTE_TOLERANCE: f64 = 0.02;
/// The additional tolerance for a whole node. It allocates for each batch, and scheduling decides the size of a batch.
const NODE_ABSOLUTE_TOLERANCE: f64 = 0.06;
/// The tolerance if the baseline was recorded with a different toolchain.
const OTHER_TOOLCHAIN_TOLERANCE: f64 = 0.25;

/// The parsed baseline file.
struct Baseline(toml::Table);

impl Baseline {
    fn read(file: &Path) -> Result<Self> {
        let text = fs::read_to_string(file).with_context(|| {
            let file = file.display();
            format!("cannot read {file}; `make instructions KEEP=1` writes it")
        })?;
        let table = text.parse();
        table
            .map(Self)
            .with_context(|| format!("cannot parse {}", file.display()))
    }

    fn toolchain(&self) -> Option<&str> {
        self.0.get("toolchain")?.as_str()
    }

    /// Returns the baseline count per commit for the component `part`. `what` is `instructions` or `allocations`.
    fn count_per_commit(&self, part: &str, what: &str) -> Option<f64> {
        self.0.get("parts")?.get(part)?.get(what)?.as_float()
    }
}

/// Describes the compiler, C library, valgrind and processor. Returns `None` if valgrind is not installed.
pub(crate) fn describe_toolchain() -> Result<Option<String>> {
    let version = |program: &str, argument| -> Result<Option<String>> {
        match Command::new(program).arg(argument).output() {
            Ok(output) => {
                let text = String::from_utf8_lossy(&output.stdout);
                Ok(Some(text.lines().next().unwrap_or_default().to_owned()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot run {program}")),
        }
    };
    let Some(valgrind) = version("valgrind", "--version")? else {
        return Ok(None);
    };
    let rustc = version("rustc", "--version")?.unwrap_or_default();
    let libc = version("getconf", "GNU_LIBC_VERSION")?.unwrap_or_default();
    let cpu = std::env::consts::ARCH;
    Ok(Some(format!(
        "{rustc}, {libc}, {valgrind}, {cpu}{}",
        vector_extension()
    )))
}

/// Returns the CPU's vector extension, which determines the code that the C library and the hash functions run.
fn vector_extension() -> &'static str {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        return " with AVX2";
    }
    ""
}

/// Saves `costs` as the new baseline.
pub(crate) fn save_baseline(file: &Path, toolchain: &str, costs: &[ComponentCost]) -> Result<()> {
    let mut text = String::from(
        "# Instructions and allocations per commit, for each part. `make instructions KEEP=1` writes this file, and\n\
         # `make instructions` compares with it. If a count increases, give the reason in the commit message.\n\n",
    );
    // Writing to a string cannot fail.
    let _ = writeln!(text, "toolchain = {toolchain:?}\n");
    for cost in costs
        .iter()
        .filter(|cost| cost.component != NODE_WITH_SERVER)
    {
        let part = cost.component;
        let instructions = cost.instructions_per_commit;
        let allocations = cost.allocations_per_commit;
        let _ = writeln!(
            text,
            "[parts.{part}]\ninstructions = {instructions:.1}\nallocations = {allocations:.3}\n"
        );
    }
    let text = text.trim_end().to_owned() + "\n";
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}

/// Prints and saves the counts of each component. Returns whether all counts are within the tolerance of the baseline.
pub(crate) fn compare_with_baseline(
    file: &Path,
    toolchain: &str,
    costs: &[ComponentCost],
    target: &Path,
) -> Result<bool> {
    let baseline = Baseline::read(file)?;
    let other_toolchain = baseline.toolchain() != Some(toolchain);
    if other_toolchain {
        let other = baseline.toolchain().unwrap_or("an unknown toolchain");
        println!("instructions: baseline recorded with {other}");
        println!("              counted with {toolchain}: using a wider tolerance");
    }

    let mut lines = String::new();
    let mut missed = false;
    let mut improved = false;
    for cost in costs {
        let part = cost.component;
        let tolerance = tolerance_for(part, other_toolchain);
        let absolute_tolerance = match part {
            "node" | NODE_WITH_SERVER => NODE_ABSOLUTE_TOLERANCE,
            _ => ABSOLUTE_TOLERANCE,
        };
        let without_server = costs
            .iter()
            .find(|other| part == NODE_WITH_SERVER && other.component == "node");

        for (what, value, of_this_run) in [
            (
                "instructions",
                cost.instructions_per_commit,
                without_server.map(|node| node.instructions_per_commit),
            ),
            (
                "allocations",
                cost.allocations_per_commit,
                without_server.map(|node| node.allocations_per_commit),
            ),
        ] {
            // A component without a baseline fails the check, as a reminder to record its baseline.
            let recorded = of_this_run
                .or(baseline.count_per_commit(part, what))
                .unwrap_or_default();
            let limit = recorded * (1.0 + tolerance) + absolute_tolerance;
            let verdict = if value <= limit { "ok" } else { "missed" };
            // Writing to a string cannot fail.
            let _ = writeln!(
                lines,
                "FIGURE speed.{what}_per_commit_{part} {value:.2} {what} {limit:.2} {verdict}"
            );
            missed |= value > limit;
            improved |=
                value < recorded * (1.0 - tolerance) - absolute_tolerance && !other_toolchain;
        }
    }

    print!("{lines}");
    if missed {
        println!(
            "instructions: a count exceeds the baseline. If that is intended, run `make instructions KEEP=1` and give \
             the reason in the commit message"
        );
    } else if improved {
        println!(
            "instructions: a count is below the baseline. To update it, run: make instructions KEEP=1"
        );
    }

    processes::write_measurements("instructions.txt", &lines, target)?;
    Ok(!missed)
}

fn tolerance_for(part: &str, other_toolchain: bool) -> f64 {
    match part {
        NODE_WITH_SERVER => SERVER_TOLERANCE,
        _ if other_toolchain => OTHER_TOOLCHAIN_TOLERANCE,
        _ => RELATIVE_TOLERANCE,
    }
}
