//! Finds the programs that cargo has built together with the running one.

use std::path::PathBuf;

/// Returns the folder with the programs of this build profile, such as `target/debug`.
///
/// # Panics
/// If the path of the running program is unknown.
#[must_use]
pub fn programs_dir() -> PathBuf {
    let this = std::env::current_exe().expect("the path of this program");
    let folder = this.parent().expect("the folder of this program");

    // A test is in the subfolder `build/PACKAGE/HASH/out`.
    match folder.ancestors().nth(4) {
        Some(profile) if folder.ends_with("out") && folder.starts_with(profile.join("build")) => {
            profile.to_owned()
        }
        _ => folder.to_owned(),
    }
}
