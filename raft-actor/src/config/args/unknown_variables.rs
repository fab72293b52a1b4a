//! Finds the environment variables that begin with `RAFT_`, but set nothing. The node warns of them when it starts.
//!
//! They do not prevent the start, because others use that prefix too. For example, Kubernetes sets `RAFT_PORT` in every pod
//! beside a service that is called `raft`.

use std::ffi::OsString;

use super::secrets::SECRET_SETTING;
use super::{ConfigArgs, FILE_SETTING, SETTINGS, VARIABLE_PREFIX, variable_name};

/// The variables of this repository's scripts and of [`check`](crate::testing::check).
const DEVELOPMENT_VARIABLES: [&str; 2] = ["RAFT_ACTOR_CACHE", "RAFT_CHECK_SEED"];

impl ConfigArgs {
    /// Returns the sorted names of the variables in `environment` that belong to no setting and to no flag of the program.
    pub(super) fn find_unknown_variables(
        &self,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Vec<String> {
        let mut unknown: Vec<_> = environment
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, _)| name.to_string_lossy().into_owned())
            .filter(|name| name.starts_with(VARIABLE_PREFIX) && !self.is_known_variable(name))
            .collect();
        unknown.sort();
        unknown
    }

    fn is_known_variable(&self, variable: &str) -> bool {
        let is_setting = SETTINGS
            .iter()
            .map(|setting| setting.name)
            .chain([FILE_SETTING, SECRET_SETTING])
            .any(|name| variable_name(name) == variable);

        is_setting
            || self.flag_sources.contains_key(variable)
            || DEVELOPMENT_VARIABLES.contains(&variable)
    }
}
