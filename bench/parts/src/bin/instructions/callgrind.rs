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

/// Reads the callgrind dump of each component. The odd-numbered dumps cover setup and warm-up, and are skipped.
pub(crate) fn read_dumps(folder: &Path, parts: &[&'static str]) -> Result<Vec<ComponentCost>> {
    let part = |(at, part): (usize, &&'static str)| {
        let path = folder.join(format!("{DUMP_PREFIX}.{}", 2 * (at + 1)));
        let text = fs::read_to_string(&path)
            .with_context(|| format!("cannot read the dump of {part}, {}", path.display()))?;
        let (instructions, allocations) =
            parse_dump(&text).with_context(|| format!("the dump of {part}"))?;
        Ok(ComponentCost {
            component: part,
            instructions_per_commit: instructions as f64 / MEASURED_COMMITS as f64,
            allocations_per_commit: allocations as f64 / MEASURED_COMMITS as f64,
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
    let instructions = field("summary: ").context("the dump has no summary")?;
    let instructions = instructions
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
