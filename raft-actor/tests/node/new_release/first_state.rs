//! A node that has lost its folder does not import its first state again.

use std::fs;
use std::path::Path;

use raft_actor::{Config, StartError};
use test_support::free_address;

use super::releases::First;
use super::*;

async fn import(address: String, file: &Path, data_dir: &Path) -> Result<Vec<String>, StartError> {
    let config = Config::at(address)
        .data_dir(data_dir)
        .lead()
        .first_state(file);
    let node = Raft::start_with(config, Notebook::<First>::default()).await?;
    let lines = lines::<First>(&node).await;
    node.shutdown().await.unwrap();
    Ok(lines)
}

#[tokio::test]
async fn a_first_state_is_imported_again_only_after_its_mark_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    let (file, mark) = (path("old"), path("old.imported"));
    let address = free_address();
    let start = async |name| import(address.clone(), &file, &path(name)).await;

    fs::write(&file, "no state").unwrap();
    start("data").await.unwrap_err();
    assert!(!mark.exists());

    let state = serde_json::json!({ "lines": ["old"] });
    fs::write(&file, rmp_serde::to_vec_named(&state).unwrap()).unwrap();
    for _ in 0..2 {
        assert_eq!(start("data").await.unwrap(), ["old"]);
    }
    let error = start("lost").await.unwrap_err().to_string();
    assert!(
        error.contains("was imported before") && error.contains("old.imported"),
        "{error}"
    );

    // A start that was interrupted before the mark creates it the next time.
    fs::remove_file(&mark).unwrap();
    start("data").await.unwrap();
    fs::remove_file(&mark).unwrap();

    let cluster = Cluster::in_folders(1);
    import(cluster.address(1), &file, &path("test"))
        .await
        .unwrap();
    assert_eq!(start("lost").await.unwrap(), ["old"]);
}
