//! The two builds that run side by side in a mixed cluster: the released commit, and the working tree.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::programs;

/// The source from which a node's program was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Build {
    /// The released commit.
    Released,
    /// The working tree.
    Current,
}

impl Build {
    pub(crate) const BOTH: [Self; 2] = [Self::Released, Self::Current];

    pub(crate) fn other(self) -> Self {
        match self {
            Self::Released => Self::Current,
            Self::Current => Self::Released,
        }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Released => "released",
            Self::Current => "current",
        })
    }
}

/// The locations of the programs of both builds.
#[derive(Debug)]
pub(crate) struct Builds {
    released_dir: PathBuf,
    current_demo_chat: PathBuf,
}

impl Builds {
    /// `released_dir` is the folder that `scripts/released` prints. Fails if a program is missing there.
    pub(crate) fn new(released_dir: &Path) -> Result<Self> {
        for name in ["demo-chat", "documents", "harness", "raftctl"] {
            let program = released_dir.join(name);
            ensure!(
                program.is_file(),
                "{} does not exist: scripts/released builds it",
                program.display()
            );
        }

        Ok(Self {
            released_dir: released_dir.to_path_buf(),
            current_demo_chat: programs::demo_chat_path()?,
        })
    }

    /// The path of the released program `name`.
    pub(crate) fn released(&self, name: &str) -> PathBuf {
        self.released_dir.join(name)
    }

    pub(crate) fn demo_chat(&self, build: Build) -> PathBuf {
        match build {
            Build::Released => self.released("demo-chat"),
            Build::Current => self.current_demo_chat.clone(),
        }
    }
}
