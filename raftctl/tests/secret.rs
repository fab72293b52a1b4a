//! `raftctl secret`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use raft_net::ClusterSecret;

use crate::common::told;

#[test]
fn each_secret_is_new_and_private_and_replaces_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let create = |name: &str| {
        let path = folder.path().join(name);
        let (code, text, error) = told(&["secret", "--out", path.to_str().unwrap()]);
        (code, text + &error, fs::read_to_string(path).unwrap())
    };

    let (code, output, secret) = create("first");
    assert_eq!((code, secret.len()), (0, 65), "{output}");
    assert!(!output.contains(secret.trim()), "{output}");

    let path = folder.path().join("first");
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let fingerprints = ClusterSecret::File(path).fingerprints().unwrap();
    assert!(output.contains(&fingerprints[0]), "{output}");

    let (code, output, kept) = create("first");
    assert_eq!((code, &kept), (2, &secret), "{output}");
    assert_ne!(create("second").2, secret);
}

#[test]
fn no_output_can_serve_as_a_secret() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();

    let (_, text, notes) = told(&["secret", "--out", &path("first")]);
    assert_eq!(text, "");
    let (_, _, error) = told(&["secret", "--out", &path("first")]);
    let (_, json, _) = told(&["--json", "secret", "--out", &path("second")]);
    let (_, json_error, _) = told(&["--json", "secret", "--out", &path("second")]);
    // An older release printed the notes without this prefix, and they may still be in a secret file.
    let unprefixed = notes.replace("raftctl: ", "");

    let output = [notes, error, json, json_error, unprefixed].concat();
    assert_eq!(output.lines().count(), 7, "{output}");
    for line in output.lines() {
        let refusal = ClusterSecret::Text(line.to_owned())
            .fingerprints()
            .expect_err(line);
        assert!(refusal.to_string().contains("is a message of"), "{refusal}");
    }
}
