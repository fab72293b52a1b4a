// The public items of raft_sqlite in commit e5aaa45f. See tests/api.rs.

fn application_apply<This: raft_sqlite::Application>(db: &raft_sqlite::rusqlite::Connection, at: raft_sqlite::Context, command: &This::Command) -> Result<This::Response, raft_sqlite::Error> { <This as raft_sqlite::Application>::apply(db, at, command) }
fn application_next_deadline<This: raft_sqlite::Application>(db: &raft_sqlite::rusqlite::Connection) -> Result<Option<u64>, raft_sqlite::Error> { <This as raft_sqlite::Application>::next_deadline(db) }
fn application_on_deadline<This: raft_sqlite::Application>(db: &raft_sqlite::rusqlite::Connection, at: raft_sqlite::Context) -> Result<(), raft_sqlite::Error> { <This as raft_sqlite::Application>::on_deadline(db, at) }
fn application_supported_version<This: raft_sqlite::Application>() -> u32 { <This as raft_sqlite::Application>::supported_version() }
fn application_first_version<This: raft_sqlite::Application>() -> u32 { <This as raft_sqlite::Application>::first_version() }
fn application_version_changed<This: raft_sqlite::Application>(db: &raft_sqlite::rusqlite::Connection, from: u32, to: u32) -> Result<(), raft_sqlite::Error> { <This as raft_sqlite::Application>::version_changed(db, from, to) }
fn application_setup<This: raft_sqlite::Application>(db: &raft_sqlite::rusqlite::Connection) -> raft_sqlite::rusqlite::Result<()> { <This as raft_sqlite::Application>::setup(db) }
fn context_fields(x: &raft_sqlite::Context) { let _: *const raft_actor::LogIndex = &raw const x.index; let _: *const raft_actor::Term = &raw const x.term; let _: *const u64 = &raw const x.log_time_ms; let _: *const u64 = &raw const x.unix_time_ms; let _: *const u32 = &raw const x.version; }
async fn db_start(config: raft_actor::Config) -> Result<raft_sqlite::Db, raft_sqlite::Error> { <raft_sqlite::Db>::start(config).await }
async fn db_start_with<A: raft_sqlite::Application>(config: raft_actor::Config, options: raft_sqlite::Options) -> Result<raft_sqlite::Db<A>, raft_sqlite::Error> { <raft_sqlite::Db<A>>::start_with(config, options).await }
fn db_with<A: raft_sqlite::Application>(options: raft_sqlite::Options) -> raft_actor::OnDisk<raft_sqlite::Sqlite<A>> { <raft_sqlite::Db<A>>::with(options) }
fn db_new<A: raft_sqlite::Application>(raft: raft_actor::Raft) -> raft_sqlite::Db<A> { <raft_sqlite::Db<A>>::new(raft) }
fn db_raft<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>) -> &raft_actor::Raft { <raft_sqlite::Db<A>>::raft(this) }
fn db_stale<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>) -> raft_sqlite::Db<A> { <raft_sqlite::Db<A>>::stale(this) }
fn db_execute<A: raft_sqlite::Application, P: raft_sqlite::Params>(this: &raft_sqlite::Db<A>, sql: &str, params: P) -> impl Future<Output = Result<raft_sqlite::Executed, raft_sqlite::Error>> + Send { <raft_sqlite::Db<A>>::execute::<P>(this, sql, params) }
async fn db_transaction<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>, statements: impl IntoIterator<Item = raft_sqlite::Statement>) -> Result<Vec<raft_sqlite::Executed>, raft_sqlite::Error> { <raft_sqlite::Db<A>>::transaction(this, statements).await }
async fn db_migrate<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>, migrations: &[raft_sqlite::Migration]) -> Result<usize, raft_sqlite::Error> { <raft_sqlite::Db<A>>::migrate(this, migrations).await }
async fn db_apply<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>, command: &A::Command) -> Result<A::Response, raft_sqlite::Error> { <raft_sqlite::Db<A>>::apply(this, command).await }
fn db_query<A: raft_sqlite::Application, P, T, F>(this: &raft_sqlite::Db<A>, sql: &str, params: P, convert: F) -> impl Future<Output = Result<Vec<T>, raft_sqlite::Error>> + Send where P: raft_sqlite::Params, T: Send + 'static, F: FnMut(&raft_sqlite::rusqlite::Row<'_>) -> raft_sqlite::rusqlite::Result<T> + Send + 'static { <raft_sqlite::Db<A>>::query::<P, T, F>(this, sql, params, convert) }
async fn db_read<A: raft_sqlite::Application, T: Send + 'static>(this: &raft_sqlite::Db<A>, read: impl FnOnce(&raft_sqlite::rusqlite::Connection) -> Result<T, raft_sqlite::Error> + Send + 'static) -> Result<T, raft_sqlite::Error> { <raft_sqlite::Db<A>>::read::<T>(this, read).await }
async fn db_backup<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>, file: impl AsRef<std::path::Path>) -> Result<(), raft_sqlite::Error> { <raft_sqlite::Db<A>>::backup(this, file).await }
async fn db_file<A: raft_sqlite::Application>(this: &raft_sqlite::Db<A>) -> Result<std::path::PathBuf, raft_sqlite::Error> { <raft_sqlite::Db<A>>::file(this).await }
fn error_fields(x: raft_sqlite::Error) { match x { raft_sqlite::Error::Refused { reason, detail, .. } => { let _: String = reason; let _: Option<String> = detail; } raft_sqlite::Error::Sqlite { 0: a0, .. } => { let _: raft_sqlite::rusqlite::Error = a0; } raft_sqlite::Error::Propose { 0: a0, .. } => { let _: raft_actor::ProposeError = a0; } raft_sqlite::Error::Codec { 0: a0, .. } => { let _: raft_actor::CodecError = a0; } raft_sqlite::Error::Read { 0: a0, .. } => { let _: raft_actor::ReadError = a0; } raft_sqlite::Error::Start { 0: a0, .. } => { let _: Box<raft_actor::StartError> = a0; } raft_sqlite::Error::File { path, reason, .. } => { let _: std::path::PathBuf = path; let _: String = reason; } _ => {} } }
fn error_refuse(reason: impl Into<String>) -> raft_sqlite::Error { <raft_sqlite::Error>::refuse(reason) }
fn error_sqlite_code(this: &raft_sqlite::Error) -> Option<i32> { <raft_sqlite::Error>::sqlite_code(this) }
fn error_is_certainly_not_applied(this: &raft_sqlite::Error) -> bool { <raft_sqlite::Error>::is_certainly_not_applied(this) }
fn executed_fields(x: &raft_sqlite::Executed) { let _: *const u64 = &raw const x.changes; let _: *const i64 = &raw const x.last_insert_rowid; }
fn executed_row_count(this: &raft_sqlite::Executed) -> usize { <raft_sqlite::Executed>::row_count(this) }
fn executed_get<T: raft_sqlite::rusqlite::types::FromSql>(this: &raft_sqlite::Executed, row: usize, column: usize) -> raft_sqlite::rusqlite::Result<T> { <raft_sqlite::Executed>::get::<T>(this, row, column) }
fn migration_fields(x: &raft_sqlite::Migration) { let _: *const String = &raw const x.name; let _: *const String = &raw const x.sql; }
fn migration_new(name: impl Into<String>, sql: impl Into<String>) -> raft_sqlite::Migration { <raft_sqlite::Migration>::new(name, sql) }
fn migration_from_dir(folder: impl AsRef<std::path::Path>) -> Result<Vec<raft_sqlite::Migration>, raft_sqlite::Error> { <raft_sqlite::Migration>::from_dir(folder) }
fn options_new() -> raft_sqlite::Options { <raft_sqlite::Options>::new() }
fn options_initial_schema(this: raft_sqlite::Options, sql: impl Into<String>) -> raft_sqlite::Options { <raft_sqlite::Options>::initial_schema(this, sql) }
fn params_for_each<This: raft_sqlite::Params>(this: &This, each: &mut dyn FnMut(&dyn raft_sqlite::rusqlite::ToSql)) { <This as raft_sqlite::Params>::for_each(this, each) }
fn reader_read<T>(this: &raft_sqlite::Reader, read: impl FnOnce(&raft_sqlite::rusqlite::Connection) -> Result<T, raft_sqlite::Error>) -> Result<T, raft_sqlite::Error> { <raft_sqlite::Reader>::read::<T>(this, read) }
fn sqlite_reader<A>(this: &raft_sqlite::Sqlite<A>) -> raft_sqlite::Reader { <raft_sqlite::Sqlite<A>>::reader(this) }
fn statement_new(sql: impl Into<String>, params: impl raft_sqlite::Params) -> raft_sqlite::Statement { <raft_sqlite::Statement>::new(sql, params) }
fn statement_expect_changes(this: raft_sqlite::Statement, count: u64) -> raft_sqlite::Statement { <raft_sqlite::Statement>::expect_changes(this, count) }
fn write_first_state(database: impl AsRef<std::path::Path>, file: impl AsRef<std::path::Path>, applied: &[raft_sqlite::Migration]) -> Result<(), raft_sqlite::Error> { raft_sqlite::write_first_state(database, file, applied) }
