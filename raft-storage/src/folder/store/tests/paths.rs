//! Tests with paths at which no data folder can be created. The error must name the cause, and say what to do.

use std::os::unix::fs::symlink;

use super::*;

#[test]
fn a_path_that_cannot_be_a_data_folder_is_refused_with_the_cause() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    fs::write(path("file"), "x").unwrap();
    symlink(path("gone"), path("link")).unwrap();
    symlink(path("loop"), path("loop")).unwrap();
    let long = "n".repeat(300);
    let other = "use another path for the data folder";
    let gone = path("gone").display().to_string();
    for (dir, named, words) in [
        (
            "file",
            "file",
            format!("a file has this name; {other}, or move this file away"),
        ),
        (
            "file/below/it",
            "file",
            format!("a file has this name; {other}, or move this file away"),
        ),
        (
            "link",
            "link",
            format!("it is a link to {gone}, which does not exist; {other}, create the missing"),
        ),
        (
            "loop",
            "loop",
            format!("Too many levels of symbolic links (os error 40); {other}, or correct this"),
        ),
        (
            long.as_str(),
            long.as_str(),
            "File name too long (os error 36); use a shorter path".to_owned(),
        ),
    ] {
        let error = open_store(&path(dir)).unwrap_err().to_string();
        let expected = format!("cannot create {}: {words}", path(named).display());
        assert!(error.starts_with(&expected), "{error}");
    }
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 3);
}

#[test]
fn an_empty_path_is_refused() {
    let error = open_store(Path::new("")).unwrap_err();
    assert!(matches!(error, OpenError::EmptyPath), "{error}");
    let words = "the path of the data folder is empty: use the path of a folder";
    assert!(error.to_string().starts_with(words), "{error}");
}
