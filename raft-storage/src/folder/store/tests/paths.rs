//! Tests with paths at which no data folder can be created. The error must name the cause, and say what to do.

use super::*;
use crate::test_stores::symlink;

const OTHER_PATH: &str = "use another path for the data folder";

/// Checks that the data folder `dir` is refused because `named` cannot be created, and that the reason has `words`.
fn assert_refused(dir: &Path, named: &Path, words: &str) {
    let error = open_store(dir).unwrap_err().to_string();
    let start = format!("cannot create {}: ", named.display());
    assert!(
        error.starts_with(&start) && error.contains(words),
        "{error}"
    );
}

#[test]
fn a_path_that_cannot_be_a_data_folder_is_refused_with_the_cause() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("file");
    let long = temp.path().join("n".repeat(300));
    fs::write(&file, "x").unwrap();
    let words = format!(": a file has this name; {OTHER_PATH}, or move this file away");
    assert_refused(&file, &file, &words);
    assert_refused(&file.join("below/it"), &file, &words);
    // Wine reports a name that is too long as missing, which gives different advice.
    let words = if cfg!(unix) {
        "); use a shorter path"
    } else {
        "); use a"
    };
    assert_refused(&long, &long, words);
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
}

#[test]
#[cfg_attr(windows, ignore = "needs Unix: symbolic links")]
fn a_link_that_leads_to_no_folder_is_refused_with_the_cause() {
    let temp = tempfile::tempdir().unwrap();
    let [gone, link, cycle] = ["gone", "link", "loop"].map(|name| temp.path().join(name));
    symlink(&gone, &link);
    symlink(&cycle, &cycle);
    let gone = gone.display();
    let words =
        format!(": it is a link to {gone}, which does not exist; {OTHER_PATH}, create the missing");
    assert_refused(&link, &link, &words);
    assert_refused(&cycle, &cycle, &format!("); {OTHER_PATH}, or correct this"));
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 2);
}

#[test]
fn an_empty_path_is_refused() {
    let error = open_store(Path::new("")).unwrap_err();
    assert!(matches!(error, OpenError::EmptyPath), "{error}");
    let words = "the path of the data folder is empty: use the path of a folder";
    assert!(error.to_string().starts_with(words), "{error}");
}
