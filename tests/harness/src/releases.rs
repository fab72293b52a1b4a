//! The released commits, as `tests/released/releases.txt` lists them.

use anyhow::{Context as _, Result};

/// A released commit. Releases are ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    position: usize,
    /// The abbreviated hash of the commit.
    pub name: &'static str,
    /// The highest library version that the release supports.
    pub library_version: u32,
    /// The highest data format that the release opens.
    pub format: u32,
}

impl Release {
    /// All releases, oldest first. Panics if the list is malformed.
    pub fn all() -> impl Iterator<Item = Self> {
        include_str!("../../released/releases.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
            .enumerate()
            .map(|(position, line)| {
                Self::parse(position, line).unwrap_or_else(|| panic!("releases.txt: {line:?}"))
            })
    }

    fn parse(position: usize, line: &'static str) -> Option<Self> {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [name, commit, version, format] = fields[..] else {
            return None;
        };
        commit.starts_with(name).then_some(Self {
            position,
            name,
            library_version: version.parse().ok()?,
            format: format.parse().ok()?,
        })
    }

    /// Finds a release by its name.
    pub fn named(name: &str) -> Result<Self> {
        let found = Self::all().find(|release| release.name == name);
        found.with_context(|| format!("tests/released/releases.txt has no release {name}"))
    }

    /// Whether the release knows version switches. Otherwise, it refuses a folder that contains one.
    #[must_use]
    pub fn knows_switches(self) -> bool {
        self.library_version > 0
    }

    /// Whether an upgrade from this release ends with a switch.
    #[must_use]
    pub fn needs_switch(self) -> bool {
        self.library_version < raft_actor::current_library_version()
    }

    /// Whether the release has the store segments.
    #[must_use]
    pub fn has_segments(self) -> bool {
        self.format >= 3
    }

    /// Whether the release can keep the state in a database.
    #[must_use]
    pub fn has_databases(self) -> bool {
        self.format >= 4
    }
}
