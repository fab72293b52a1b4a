//! Parses callgrind's output. Callgrind writes one dump file, covering all threads, for each interval between two calls
//! of [`boundary`].

use std::fs;
use std::hint::black_box;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::measured::MEASURED_COMMITS;

/// The prefix of the file names of the dumps.
pub(crate) const DUMP_PREFIX: &str = "callgrind";

/// Valgrind's options. Compression is off, so that each line of a dump can be parsed independently.
pub(crate) const VALGRIND_OPTIONS: [&str; 6] = [
    "--tool=callgrind",
    "--quiet",
    "--dump-before=*callgrind*boundary*",
    "--dump-line=no",
    "--compress-strings=no",
    "--compress-pos=no",
];

/// Calls of these functions count as allocations.
const ALLOCATION_FUNCTIONS: [&str; 5] = [
    "malloc",
    "calloc",
    "realloc",
    "posix_memalign",
    "aligned_alloc",
];

/// Callgrind writes a dump and resets its counters whenever this function is called.
#[inline(never)]
pub(crate) fn boundary() {
    black_box(());
}

/// The number of instructions and allocations per commit in one benchmarked component.
#[derive(Clone, Debug)]
pub(crate) struct ComponentCost {
    pub(crate) component: &'static str,
    pub(crate) instructions_per_commit: f64,
    pub(crate) allocations_per_commit: f64,
}

/// Reads the cost of each component. A component has three dumps: its warm-up, its run, and an idle interval of the
/// same length. The cost is the difference between the last two.
pub(crate) fn read_dumps(folder: &Path, parts: &[&'static str]) -> Result<Vec<ComponentCost>> {
    let per_commit = |run: u64, idle| run.saturating_sub(idle) as f64 / MEASURED_COMMITS as f64;
    let part = |(at, part): (usize, &&'static str)| {
        let read = |number: usize| {
            let path = folder.join(format!("{DUMP_PREFIX}.{}", 3 * at + number));
            let text = fs::read_to_string(&path)
                .with_context(|| format!("cannot read the dump of {part}, {}", path.display()))?;
            parse_dump(&text).with_context(|| format!("the dump of {part}"))
        };
        let (instructions, allocations) = read(2)?;
        let (idle_instructions, idle_allocations) = read(3)?;
        // Without this check, the subtraction would hide a thread that never waits.
        ensure!(
            idle_instructions < instructions / 4,
            "{part} ran {idle_instructions} instructions while idle, at least a quarter of the {instructions} of its \
             run: use --dumps to find the cause"
        );
        Ok(ComponentCost {
            component: part,
            instructions_per_commit: per_commit(instructions, idle_instructions),
            allocations_per_commit: per_commit(allocations, idle_allocations),
        })
    };
    parts.iter().enumerate().map(part).collect()
}

/// Copies all dumps to another folder, which is created if necessary.
pub(crate) fn copy_dumps(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    for file in fs::read_dir(from).context("cannot list the dumps")? {
        let file = file.context("cannot list the dumps")?;
        if file.file_name().to_string_lossy().starts_with(DUMP_PREFIX) {
            let copy = to.join(file.file_name());
            fs::copy(file.path(), &copy)
                .with_context(|| format!("cannot write {}", copy.display()))?;
        }
    }
    Ok(())
}

/// Returns the number of instructions and the number of allocations in a dump.
fn parse_dump(dump: &str) -> Result<(u64, u64)> {
    let field = |name: &str| dump.lines().find_map(|line| line.strip_prefix(name));
    let trigger = field("desc: Trigger: ").context("the dump names no trigger")?;
    ensure!(
        trigger.contains("boundary"),
        "the dump has an unexpected trigger: {trigger}"
    );
    let instructions = field("summary: ")
        .context("the dump has no summary")?
        .trim()
        .parse()
        .context("cannot parse the summary")?;
    let mut allocations = 0;
    let mut called = "";
    for line in dump.lines() {
        if let Some(name) = line.strip_prefix("cfn=") {
            called = name;
        } else if let Some(calls) = line.strip_prefix("calls=")
            && ALLOCATION_FUNCTIONS.contains(&called)
        {
            let calls = calls.split(' ').next().unwrap_or_default();
            allocations += calls.parse::<u64>().context("cannot parse a call count")?;
        }
    }
    Ok((instructions, allocations))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const SAMPLE_DUMP: &str = "# callgrind format\n\
        desc: Trigger: --dump-before=instructions::callgrind::boundary\n\
        summary: 50050\n\
        fn=work\ncfn=malloc\ncalls=7 12 \n0 700\ncfn=free\ncalls=9 13 \n0 90\n\
        fn=other\ncfn=realloc\ncalls=2 4\n0 80\ncfn=_int_malloc\ncalls=100 1\n0 5\n";

    #[test]
    fn the_counts_in_a_dump_are_summed() {
        assert_eq!(parse_dump(SAMPLE_DUMP).unwrap(), (50_050, 9));
    }

    /// Writes dumps with the given instructions and allocations per commit, and reads the costs of `parts` from them.
    fn read_costs(parts: &[&'static str], dumps: &[(u64, u64)]) -> Result<Vec<ComponentCost>> {
        let folder = tempfile::tempdir()?;
        for (number, (instructions, allocations)) in (1..).zip(dumps) {
            let dump = format!(
                "desc: Trigger: boundary\nsummary: {}\ncfn=malloc\ncalls={} 0\n",
                instructions * MEASURED_COMMITS,
                allocations * MEASURED_COMMITS
            );
            fs::write(folder.path().join(format!("{DUMP_PREFIX}.{number}")), dump)?;
        }
        read_dumps(folder.path(), parts)
    }

    #[test]
    fn the_work_of_an_idle_component_is_subtracted() {
        let dumps = [(900, 9), (100, 2), (0, 0), (900, 9), (350, 4), (50, 1)];
        let counts: Vec<_> = read_costs(&["protocol", "node"], &dumps)
            .unwrap()
            .iter()
            .map(|cost| (cost.instructions_per_commit, cost.allocations_per_commit))
            .collect();
        assert_eq!(counts, [(100.0, 2.0), (300.0, 3.0)]);
    }

    #[test]
    fn a_component_that_stays_busy_without_commits_is_rejected() {
        let error = read_costs(&["node"], &[(900, 9), (350, 4), (300, 0)]).unwrap_err();
        assert!(error.to_string().contains("while idle"), "{error}");
    }

    #[test]
    fn a_dump_with_another_trigger_is_rejected() {
        let end = SAMPLE_DUMP.replace(
            "--dump-before=instructions::callgrind::boundary",
            "Program termination",
        );
        assert!(parse_dump(&end).is_err());
        assert!(parse_dump("").is_err());
    }
}
