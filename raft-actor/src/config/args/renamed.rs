//! The old names of flags, environment variables and keys in files, which keep working.

/// The renamed settings of flags, environment variables and files, as pairs of the new name and the old name.
const RENAMED_SETTINGS: [(&str, &str); 7] = [
    ("accept_joins", "joins"),
    ("max_command_bytes", "command_bytes_max"),
    ("max_pending_proposal_bytes", "proposals_bytes_max"),
    ("max_pending_proposals", "proposals_max"),
    ("max_snapshot_bytes_per_second", "snapshot_bytes_per_s"),
    ("max_unapplied_bytes", "unapplied_bytes_max"),
    ("pending_member_timeout", "joiner_timeout"),
];

/// Returns the old name of a setting, if the setting was renamed.
pub(crate) fn old_name_of(setting: &str) -> Option<&'static str> {
    RENAMED_SETTINGS
        .iter()
        .find(|(new, _)| *new == setting)
        .map(|(_, old)| *old)
}
