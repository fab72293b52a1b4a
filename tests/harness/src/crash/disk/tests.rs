//! Tests that the simulated disk provides exactly the documented guarantees, and no stronger ones.

use std::collections::BTreeSet;

use super::*;

fn create_file(disk: &mut Disk, name: &str) -> u64 {
    disk.create(ROOT_INODE, name, false, 0o600).expect("made")
}

fn read_file(disk: &mut Disk, name: &str) -> Option<Vec<u8>> {
    let number = disk.lookup(ROOT_INODE, name).ok()?;
    disk.read(number, 0, 1 << 20).ok()
}

fn for_each_loss_kind(mut each: impl FnMut(&mut Disk, DataLoss, &mut Random)) {
    for seed in 0..200 {
        for loss in DataLoss::KINDS {
            each(&mut Disk::default(), loss, &mut Random::new(seed));
        }
    }
}

#[test]
fn synced_data_survives_every_kind_of_power_loss() {
    for_each_loss_kind(|disk, loss, random| {
        let number = create_file(disk, "a");
        disk.write(number, 0, &[1; 10_000]).expect("written");
        disk.sync(number).expect("synced");
        disk.write(number, 10_000, &[2; 10_000]).expect("written");
        disk.apply_power_loss(loss, random);
        let found = read_file(disk, "a").expect("there");
        assert_eq!(found[..10_000], [1; 10_000], "{loss:?}");
        assert!(found[10_000..].iter().all(|byte| [0, 2].contains(byte)));
    });
}

#[test]
fn each_kind_of_loss_discards_the_expected_data() {
    let mut sizes = BTreeSet::new();
    let mut holes = 0;
    for_each_loss_kind(|disk, loss, random| {
        let number = create_file(disk, "a");
        disk.sync(number).expect("synced");
        disk.write(number, 0, &[2; 20_000]).expect("written");
        disk.apply_power_loss(loss, random);
        let found = read_file(disk, "a").expect("there");
        sizes.insert(found.len());
        match loss {
            DataLoss::All => assert!(found.is_empty()),
            DataLoss::Nothing => assert_eq!(found, [2; 20_000]),
            _ => {
                let zero = found.iter().position(|byte| *byte == 0);
                let written = found.iter().rposition(|byte| *byte == 2);
                holes += u32::from(zero.is_some() && zero < written);
            }
        }
    });
    assert!(sizes.len() > 5 && holes > 50, "{sizes:?}, {holes}");
}

#[test]
fn a_sync_supersedes_an_earlier_resize() {
    for_each_loss_kind(|disk, loss, random| {
        let number = create_file(disk, "a");
        disk.resize(number, 100).expect("resized");
        disk.write(number, 0, &[3; 200]).expect("written");
        disk.sync(number).expect("synced");
        disk.apply_power_loss(loss, random);
        assert_eq!(read_file(disk, "a"), Some(vec![3; 200]), "{loss:?}");
    });
}

#[test]
fn an_unsynced_truncation_may_or_may_not_survive() {
    let mut found = BTreeSet::new();
    for_each_loss_kind(|disk, loss, random| {
        let number = create_file(disk, "a");
        disk.write(number, 0, &[3; 9000]).expect("written");
        disk.sync(number).expect("synced");
        disk.resize(number, 5000).expect("resized");
        disk.apply_power_loss(loss, random);
        let bytes = read_file(disk, "a").expect("there");
        // The truncated part may already be zeros: the last page can be written back before the journal.
        assert_eq!(bytes[..5000], [3; 5000]);
        assert!(bytes[5000..].iter().all(|byte| [0, 3].contains(byte)));
        found.insert(bytes.len());
    });
    assert_eq!(found, [5000, 9000].into());
}

#[test]
fn name_changes_become_durable_in_order() {
    for_each_loss_kind(|disk, loss, random| {
        let first = create_file(disk, "first");
        let second = create_file(disk, "second");
        disk.sync(second).expect("synced");
        disk.rename(ROOT_INODE, "second", ROOT_INODE, "third")
            .expect("renamed");
        disk.remove(ROOT_INODE, "first", false).expect("removed");
        disk.apply_power_loss(loss, random);
        let names: BTreeMap<_, _> = disk
            .list_folder(ROOT_INODE)
            .expect("listed")
            .into_iter()
            .collect();
        let renamed = names.contains_key("third");
        assert!(renamed || names.contains_key("second"), "{names:?}");
        assert!(names.get("first") == Some(&first) || renamed, "{names:?}");
    });
}

#[test]
fn entries_of_a_synced_folder_survive_a_power_loss() {
    for_each_loss_kind(|disk, loss, random| {
        create_file(disk, "new");
        disk.rename(ROOT_INODE, "new", ROOT_INODE, "name")
            .expect("renamed");
        disk.sync(ROOT_INODE).expect("synced");
        disk.apply_power_loss(loss, random);
        assert!(disk.lookup(ROOT_INODE, "name").is_ok(), "{loss:?}");
    });
}

#[test]
fn unordered_names_are_durable_only_after_a_sync_of_their_folder() {
    let mut found = BTreeSet::new();
    for_each_loss_kind(|disk, loss, random| {
        *disk = Disk::with_unordered_names();
        create_file(disk, "synced");
        disk.sync(ROOT_INODE).expect("synced");
        create_file(disk, "first");
        let second = create_file(disk, "second");
        disk.sync(second).expect("synced");
        disk.apply_power_loss(loss, random);
        assert!(disk.lookup(ROOT_INODE, "synced").is_ok(), "{loss:?}");
        found.insert(["first", "second"].map(|name| disk.lookup(ROOT_INODE, name).is_ok()));
    });
    assert_eq!(found.len(), 4);
}

#[test]
fn the_pages_of_a_failed_sync_are_readable_and_never_become_durable() {
    let mut disk = Disk::default();
    let number = create_file(&mut disk, "a");
    disk.write(number, 0, b"x").expect("written");
    disk.set_failing_sync(Some(1));
    assert_eq!(disk.sync(number), Err(Errno::IO));
    disk.sync(number).expect("synced");
    assert_eq!(read_file(&mut disk, "a"), Some(b"x".to_vec()));
    disk.apply_power_loss(DataLoss::Nothing, &mut Random::new(1));
    assert_eq!(read_file(&mut disk, "a"), Some(vec![0]));
}

#[test]
fn the_power_fails_at_the_chosen_call() {
    let mut disk = Disk::default();
    let number = create_file(&mut disk, "a");
    disk.power_off_after_calls(3);
    assert_eq!(disk.write(number, 0, b"x"), Ok(()));
    assert_eq!(disk.sync(number), Ok(()));
    assert_eq!(disk.write(number, 1, b"y"), Err(Errno::IO));
    assert!(disk.is_powered_off() && disk.read(number, 0, 1).is_err());
    disk.apply_power_loss(DataLoss::Nothing, &mut Random::new(1));
    assert_eq!(read_file(&mut disk, "a"), Some(b"x".to_vec()));
}

#[test]
fn a_disk_that_ignores_syncs_loses_synced_data() {
    let mut disk = Disk::default();
    disk.ignore_syncs();
    let number = create_file(&mut disk, "a");
    disk.sync(number).expect("it says so");
    disk.apply_power_loss(DataLoss::All, &mut Random::new(1));
    assert_eq!(read_file(&mut disk, "a"), None);
}
