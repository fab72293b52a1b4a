// The public items of raft_actor for databases and their comparison in commit e5aaa45f. See tests/api.rs.

fn compare_trusting(node: raft_actor::NodeId) -> raft_actor::Compare { <raft_actor::Compare>::trusting(node) }
fn compare_error_fields(x: raft_actor::CompareError) { match x { raft_actor::CompareError::CannotTrust { 0: a0, 1: a1, .. } => { let _: raft_actor::NodeId = a0; let _: String = a1; } _ => {} } }
fn compared_member_fields(x: &raft_actor::ComparedMember) { let _: *const raft_actor::NodeId = &raw const x.id; let _: *const Option<String> = &raw const x.missing; let _: *const bool = &raw const x.is_copy; let _: *const bool = &raw const x.is_in_minority; let _: *const std::collections::BTreeMap<String, raft_actor::PartHash> = &raw const x.parts; }
fn comparison_fields(x: &raft_actor::Comparison) { let _: *const raft_actor::LogIndex = &raw const x.index; let _: *const raft_actor::Verdict = &raw const x.verdict; let _: *const bool = &raw const x.covers_state; let _: *const Vec<raft_actor::ComparedMember> = &raw const x.members; }
fn disk_state_machine_open<This: raft_actor::DiskStateMachine>(folder: &std::path::Path) -> Result<This, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::open(folder) }
fn disk_state_machine_records<This: raft_actor::DiskStateMachine>(this: &This, from: u64) -> Result<Vec<Vec<u8>>, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::records(this, from) }
fn disk_state_machine_begin<This: raft_actor::DiskStateMachine>(this: &mut This, sync: bool) -> Result<This::Transaction<'_>, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::begin(this, sync) }
fn disk_state_machine_apply<This: raft_actor::DiskStateMachine>(tx: &mut This::Transaction<'_>, at: raft_actor::EntryContext, command: This::Command) -> Result<Result<This::Response, raft_actor::ApplyError>, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::apply(tx, at, command) }
fn disk_state_machine_commit<This: raft_actor::DiskStateMachine>(tx: This::Transaction<'_>, record: &raft_actor::Record) -> Result<(), raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::commit(tx, record) }
fn disk_state_machine_snapshot<This: raft_actor::DiskStateMachine>(this: &This) -> Result<raft_actor::SnapshotWriter, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::snapshot(this) }
fn disk_state_machine_fingerprint<This: raft_actor::DiskStateMachine>(this: &This) -> Result<Option<raft_actor::FingerprintWriter>, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::fingerprint(this) }
fn disk_state_machine_snapshot_space<This: raft_actor::DiskStateMachine>(database_bytes: u64) -> u64 { <This as raft_actor::DiskStateMachine>::snapshot_space(database_bytes) }
fn disk_state_machine_check_files<This: raft_actor::DiskStateMachine>(this: &This) -> std::io::Result<()> { <This as raft_actor::DiskStateMachine>::check_files(this) }
fn disk_state_machine_restore<This: raft_actor::DiskStateMachine>(empty: &std::path::Path, version: u32, from: &mut dyn std::io::Read) -> Result<(), raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::restore(empty, version, from) }
fn disk_state_machine_next_deadline<This: raft_actor::DiskStateMachine>(tx: &mut This::Transaction<'_>) -> Result<Option<u64>, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::next_deadline(tx) }
fn disk_state_machine_on_deadline<This: raft_actor::DiskStateMachine>(tx: &mut This::Transaction<'_>, at: raft_actor::EntryContext) -> Result<(), raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::on_deadline(tx, at) }
fn disk_state_machine_supported_version<This: raft_actor::DiskStateMachine>() -> u32 { <This as raft_actor::DiskStateMachine>::supported_version() }
fn disk_state_machine_version_changed<This: raft_actor::DiskStateMachine>(tx: &mut This::Transaction<'_>, from: u32, to: u32) -> Result<(), raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::version_changed(tx, from, to) }
fn disk_state_machine_first_state<This: raft_actor::DiskStateMachine>(this: &This, file: &std::path::Path) -> Result<raft_actor::SnapshotWriter, raft_actor::Fatal> { <This as raft_actor::DiskStateMachine>::first_state(this, file) }
fn fatal(x: raft_actor::Fatal) -> Box<dyn std::error::Error + Send + Sync> { x }
fn fingerprint_add(this: &mut raft_actor::Fingerprint, part: &str, row: &[u8]) -> std::io::Result<()> { <raft_actor::Fingerprint>::add(this, part, row) }
fn fingerprint_writer(x: raft_actor::FingerprintWriter) -> Box<dyn FnOnce(&mut raft_actor::Fingerprint) -> std::io::Result<()> + Send> { x }
fn on_disk_new<D: raft_actor::DiskStateMachine>() -> raft_actor::OnDisk<D> { <raft_actor::OnDisk<D>>::new() }
fn on_disk_with<D: raft_actor::DiskStateMachine>(open: impl FnMut(&std::path::Path) -> Result<D, raft_actor::Fatal> + Send + 'static) -> raft_actor::OnDisk<D> { <raft_actor::OnDisk<D>>::with(open) }
fn part_hash_fields(x: &raft_actor::PartHash) { let _: *const u64 = &raw const x.rows; let _: *const u128 = &raw const x.hash; }
fn record_fields(x: &raft_actor::Record) { let _: *const u64 = &raw const x.key; let _: *const Vec<u8> = &raw const x.value; let _: *const Vec<u64> = &raw const x.obsolete; }
fn snapshot_check_none() -> raft_actor::SnapshotCheck { <raft_actor::SnapshotCheck>::none() }
fn snapshot_check_automatic() -> raft_actor::SnapshotCheck { <raft_actor::SnapshotCheck>::automatic() }
fn snapshot_check_restores(spare: impl raft_actor::BytesStateMachine) -> raft_actor::SnapshotCheck { <raft_actor::SnapshotCheck>::restores(spare) }
fn snapshot_check_new(check: impl FnOnce(&mut dyn std::io::Read) -> std::io::Result<()> + Send + 'static) -> raft_actor::SnapshotCheck { <raft_actor::SnapshotCheck>::new(check) }
fn damaged_database(cause: impl std::fmt::Display) -> std::io::Error { raft_actor::damaged_database(cause) }
fn fingerprint_of(state: impl serde::Serialize + Send + 'static) -> raft_actor::FingerprintWriter { raft_actor::fingerprint_of(state) }
