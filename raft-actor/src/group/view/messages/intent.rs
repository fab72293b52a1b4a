//! What keeps a wrong address from making a new node part of another cluster: the name of the cluster, and the commands of
//! its program.
//!
//! Invariant: no change that a program may make between two releases counts as another program. Types can be renamed, but the
//! names of a command's variants or fields are in the log, so a later release still reads at least one of them.

use crate::Config;

/// A program with more names does not send them.
const MAX_COMMAND_NAMES: usize = 200;
const MAX_SHOWN_NAMES: usize = 3;

/// What a node appends to its answers, so that a new node can tell whether it has found the intended cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intent {
    /// Empty if the node has none.
    pub(crate) cluster_name: String,
    /// The variants or the fields of the program's command. Empty if they are not known.
    pub(crate) command_names: Vec<String>,
}

impl Intent {
    pub(crate) fn of(config: &Config) -> Self {
        let names = Some(config.command_names).filter(|names| names.len() <= MAX_COMMAND_NAMES);
        Self {
            cluster_name: config.cluster_name.clone(),
            command_names: names
                .into_iter()
                .flatten()
                .map(|name| (*name).to_owned())
                .collect(),
        }
    }

    /// Checks that another node belongs in the same cluster as this one. The error is the text for the log.
    pub(crate) fn check(&self, theirs: &Self) -> Result<(), String> {
        if theirs.cluster_name == self.cluster_name {
            return self.check_program(theirs);
        }

        let describe = |name: &str| match name {
            "" => "not set".to_owned(),
            name => format!("{name:?}"),
        };
        let ours = describe(&self.cluster_name);
        let theirs = describe(&theirs.cluster_name);
        Err(format!(
            "its `cluster_name` is {theirs}, but this node's is {ours}: correct the address or, if both nodes belong in \
             the same cluster, this node's setting"
        ))
    }

    /// Like [`check`](Self::check), for a cluster that has invited this node, or expects a member at its address. A missing
    /// name is then accepted.
    pub(crate) fn check_expected(&self, theirs: &Self) -> Result<(), String> {
        if self.cluster_name.is_empty() || theirs.cluster_name.is_empty() {
            return self.check_program(theirs);
        }
        self.check(theirs)
    }

    fn check_program(&self, theirs: &Self) -> Result<(), String> {
        let has_same_name =
            !self.cluster_name.is_empty() && self.cluster_name == theirs.cluster_name;
        let ours = &self.command_names;
        let theirs = &theirs.command_names;
        let is_unknown = ours.is_empty() || theirs.is_empty();
        if has_same_name || is_unknown || ours.iter().any(|name| theirs.contains(name)) {
            return Ok(());
        }

        let theirs = &theirs[..theirs.len().min(MAX_SHOWN_NAMES)];
        let ours = &ours[..ours.len().min(MAX_SHOWN_NAMES)];
        Err(format!(
            "it runs another program, because its commands have names such as {theirs:?}, and this node's {ours:?}: correct \
             the address or, if both nodes belong in the same cluster, give both the same `cluster_name`"
        ))
    }
}
