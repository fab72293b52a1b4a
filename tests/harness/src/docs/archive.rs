//! Follows the instructions in docs/install.md for linking a prebuilt RocksDB archive into a project, and checks what
//! cargo links.
//!
//! Only the package that would compile RocksDB is built, because its build script decides and reports what is linked.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const INSTALL_DOC: &str = include_str!("../../../../docs/install.md");

/// Returns the first code block of docs/install.md that is in `language` and contains `word`.
fn find_code_block<'a>(language: &str, word: &str) -> &'a str {
    let opening = format!("```{language}\n");
    let body = INSTALL_DOC
        .split(opening.as_str())
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .find(|body| body.contains(word));
    body.unwrap_or_else(|| panic!("the page has no {language} with {word}"))
}

/// Runs `script` in `folder` and returns its output. As in a new terminal, the variables that other commands in
/// docs/install.md export are not set.
fn run_script(folder: &Path, script: &str) -> String {
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", script])
        .current_dir(folder)
        .env("PWD", folder)
        // Reuse the dependencies that are already built.
        .env("CARGO_TARGET_DIR", crate::programs::cargo_target_dir())
        .env_remove("ROCKSDB_LIB_DIR")
        .env_remove("ROCKSDB_STATIC")
        // These variables are inherited from the `make` that runs this test.
        .env_remove("MAKEFLAGS")
        .env_remove("MAKELEVEL")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}:\n{printed}\n{errors}");
    printed
}

/// Creates a cargo project in `folder` with the dependencies that docs/install.md lists.
fn create_project(folder: &Path) {
    let dependencies = find_code_block("toml", "[dependencies]");
    fs::create_dir_all(folder.join("src")).unwrap();
    fs::write(folder.join("src/main.rs"), "fn main() {}\n").unwrap();
    let package = "[package]\nname = \"hello\"\nversion = \"0.1.0\"\nedition = \"2024\"\n";
    let manifest = format!("{package}\n{dependencies}\n[workspace]\n");
    fs::write(folder.join("Cargo.toml"), manifest).unwrap();
}

mod release_only {
    use super::*;

    #[test]
    #[ignore = "compiles RocksDB"]
    fn the_documented_steps_link_the_archive_without_compiling_rocksdb() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .unwrap();
        // Work outside the repository, so that cargo does not find the repository's configuration.
        let folder =
            std::env::temp_dir().join(format!("raft-actor-archive-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        symlink(root, folder.join("raft-actor")).unwrap();
        let hello = folder.join("hello");
        create_project(&hello);
        // Use the tested versions of the dependencies.
        fs::copy(root.join("Cargo.lock"), hello.join("Cargo.lock")).unwrap();
        // Create a cargo configuration first, because the documented commands must work if one already exists.
        fs::create_dir(hello.join(".cargo")).unwrap();
        fs::write(hello.join(".cargo/config.toml"), "[env]\nOTHER = '1'\n").unwrap();

        let commands = find_code_block("sh", "archive-toml");
        run_script(&hello, commands);
        // Running the commands again must change nothing.
        let once = fs::read_to_string(hello.join(".cargo/config.toml")).unwrap();
        run_script(&hello, commands);
        assert_eq!(
            fs::read_to_string(hello.join(".cargo/config.toml")).unwrap(),
            once
        );

        let built = run_script(
            &hello,
            "cargo build --quiet --package librocksdb-sys --message-format json",
        );
        let script = built
            .lines()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap())
            .find(|message| {
                message["reason"] == "build-script-executed"
                    && message["package_id"]
                        .as_str()
                        .is_some_and(|id| id.contains("librocksdb-sys"))
            })
            .expect("the build script of librocksdb-sys runs");
        let archive = once
            .split('\'')
            .find(|word| word.contains("/rocksdb-"))
            .unwrap();
        assert!(
            Path::new(archive).join("librocksdb.a").is_file(),
            "{archive}"
        );
        let paths = script["linked_paths"].to_string();
        assert!(paths.contains(archive), "{script}");
        assert!(
            script["linked_libs"].to_string().contains("static=rocksdb"),
            "{script}"
        );
        // If the build script had compiled RocksDB, the archive would be in its output folder.
        let own = script["out_dir"].as_str().unwrap();
        assert!(!Path::new(own).join("librocksdb.a").exists(), "{own}");
        fs::remove_dir_all(&folder).unwrap();
    }
}
