//! Reads the migrations in a folder, as sqlx, diesel, refinery, goose and dbmate lay them out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Migration;
use crate::Error;

/// This also ends a cycle of symbolic links.
const MAX_DEPTH: usize = 8;

/// Includes a folder of migrations in the program, and returns what [`Migration::from_dir`] would return for it:
/// `embed_migrations!("$CARGO_MANIFEST_DIR/migrations")`.
///
/// Cargo does not notice a new file in that folder by itself. Add a `build.rs` that prints
/// `cargo::rerun-if-changed=migrations`.
#[macro_export]
macro_rules! embed_migrations {
    ($folder:tt) => {{
        use $crate::include_dir;
        $crate::Migration::from_embedded(&include_dir::include_dir!($folder))
    }};
}

impl Migration {
    /// Reads the migrations in a folder, in the order of the numbers or timestamps with which their names begin. To
    /// include the folder in the program instead, use [`embed_migrations!`](crate::embed_migrations).
    ///
    /// | tool | names |
    /// |---|---|
    /// | sqlx, goose, dbmate | `1_users.sql` or `1_users.up.sql` |
    /// | diesel | `2026-01-31-120000_users/up.sql` |
    /// | refinery | `V1__users.sql`, also in subfolders |
    ///
    /// This ignores `NAME.down.sql`, hidden files and files of other types. A migration in Rust or Go is listed without
    /// SQL, and [`Db::migrate`](crate::Db::migrate) refuses it unless the database already has it. Once the cluster has
    /// applied migrations, `migrate` instead skips it with a warning if it comes before an applied migration, or if the
    /// list has no new SQL migration.
    ///
    /// # Errors
    /// A file cannot be read, a name has no number or the same number as another, or the folder has no migration.
    pub fn from_dir(folder: impl AsRef<Path>) -> Result<Vec<Self>, Error> {
        let folder = folder.as_ref();
        let mut paths = BTreeSet::new();
        list_files(folder, Path::new(""), &mut paths)?;
        read_all(folder, &paths, |path| fs::read(folder.join(path)))
    }

    /// Like [`from_dir`](Self::from_dir), for files in memory. Each path is relative to the folder of the migrations.
    ///
    /// # Errors
    /// The errors of [`from_dir`](Self::from_dir).
    pub fn from_files(
        files: impl IntoIterator<Item = (impl AsRef<Path>, impl AsRef<[u8]>)>,
    ) -> Result<Vec<Self>, Error> {
        let files: BTreeMap<_, _> = files
            .into_iter()
            .map(|(path, bytes)| (path.as_ref().to_owned(), bytes))
            .collect();
        let paths = files
            .keys()
            .filter(|path| !is_hidden(path))
            .cloned()
            .collect();

        read_all(Path::new("migrations"), &paths, |path| {
            Ok(files[path].as_ref().to_vec())
        })
    }

    /// The implementation of [`embed_migrations!`](crate::embed_migrations).
    #[doc(hidden)]
    pub fn from_embedded(folder: &include_dir::Dir<'_>) -> Result<Vec<Self>, Error> {
        let mut folders = vec![folder];
        let mut files = Vec::new();
        while let Some(folder) = folders.pop() {
            files.extend(folder.files().map(|file| (file.path(), file.contents())));
            folders.extend(folder.dirs());
        }
        Self::from_files(files)
    }
}

fn is_hidden(path: &Path) -> bool {
    path.iter()
        .any(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn list_files(root: &Path, below: &Path, paths: &mut BTreeSet<PathBuf>) -> Result<(), Error> {
    let folder = root.join(below).components().collect::<PathBuf>();
    let failed = |error| Error::file(&folder, error);

    for entry in fs::read_dir(&folder).map_err(failed)? {
        let path = below.join(entry.map_err(failed)?.file_name());
        if is_hidden(&path) {
            continue;
        }

        if root.join(&path).is_dir() {
            if path.iter().count() >= MAX_DEPTH {
                return Err(Error::file(&folder, "its subfolders are nested too deeply"));
            }
            list_files(root, &path, paths)?;
        } else {
            paths.insert(path);
        }
    }
    Ok(())
}

fn read_all(
    root: &Path,
    paths: &BTreeSet<PathBuf>,
    read: impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<Vec<Migration>, Error> {
    let mut found = Vec::new();
    for path in paths {
        let failed = |why: &dyn std::fmt::Display| Error::file(&root.join(path), why);
        let Some(name) = migration_name(path, paths).map_err(|why| failed(&why))? else {
            continue;
        };
        let position = position(&name, path.ends_with("up.sql"))
            .ok_or_else(|| failed(&"the name of a migration must begin with its number"))?;

        let bytes = if is_code(&name) {
            Vec::new()
        } else {
            read(path).map_err(|why| failed(&why))?
        };
        let sql = match String::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => text,
            _ => return Err(failed(&"this file is not UTF-8: save it in that encoding")),
        };
        found.push((position, Migration::new(name, sql)));
    }

    found.sort_by(|(first, _), (second, _)| first.cmp(second));
    for pair in found.windows(2) {
        if let [(position, first), (next_position, second)] = pair
            && position == next_position
        {
            return Err(Error::file(
                root,
                format!("{} and {} have the same number", first.name, second.name),
            ));
        }
    }
    if found.is_empty() {
        return Err(Error::file(
            root,
            "this folder has no NAME.sql and no NAME/up.sql",
        ));
    }

    Ok(found.into_iter().map(|(_, migration)| migration).collect())
}

/// Returns the name of the migration in the file at `path`, or `None` if that file is no migration.
fn migration_name(path: &Path, all: &BTreeSet<PathBuf>) -> Result<Option<String>, &'static str> {
    let names: Vec<_> = path
        .iter()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    let Some(file) = names.last() else {
        return Ok(None);
    };
    let top = &names[0];

    let lowercase = file.to_ascii_lowercase();
    let is_sql = lowercase.ends_with(".sql") && !lowercase.ends_with(".down.sql");
    let is_migration = is_sql || (is_code(file) && version(file).is_some());

    let up = Path::new(top).join("up.sql");
    if all.contains(&up) {
        Ok((path == up).then(|| top.clone()))
    } else if names.len() == 1 || without_refinery_prefix(file).is_some() {
        Ok(is_migration.then(|| file.clone()))
    } else if is_migration || version(top).is_some() {
        Err("a subfolder must have a file up.sql, or migrations with names such as V1__users.sql")
    } else {
        Ok(None)
    }
}

/// Whether this is the name of a migration that refinery or goose would compile.
pub(super) fn is_code(name: &str) -> bool {
    name.ends_with(".rs") || (name.ends_with(".go") && !name.ends_with("_test.go"))
}

fn without_refinery_prefix(name: &str) -> Option<&str> {
    let rest = name.strip_prefix(['V', 'U'])?;
    (rest.starts_with(|c: char| c.is_ascii_digit()) && rest.contains("__")).then_some(rest)
}

fn has_date_with_dashes(name: &str) -> bool {
    name.starts_with("20") && name.get(4..5) == Some("-") && name.get(7..8) == Some("-")
}

fn leading_digits(name: &str) -> String {
    let name = without_refinery_prefix(name).unwrap_or(name);
    let has_dashes = has_date_with_dashes(name);
    name.chars()
        .take_while(|c| c.is_ascii_digit() || (has_dashes && *c == '-'))
        .filter(char::is_ascii_digit)
        .collect()
}

/// Returns the number under which the other tools record a migration such as `2_users` or `2026-01-31-120000_users`.
pub(super) fn version(name: &str) -> Option<u128> {
    leading_digits(name).parse().ok()
}

/// Returns the sort key of a migration. diesel compares its timestamps as text, and they can lack the time of day or have
/// a counter after it.
fn position(name: &str, is_diesel: bool) -> Option<(u128, String)> {
    const TIMESTAMP_DIGITS: usize = "20260131120000".len();

    let digits = leading_digits(name);
    let is_diesel_timestamp = is_diesel && digits.starts_with("20") && digits.len() >= 8;
    if has_date_with_dashes(name) || is_diesel_timestamp {
        let padded = format!("{digits:0<TIMESTAMP_DIGITS$}");
        return Some((padded[..TIMESTAMP_DIGITS].parse().ok()?, digits));
    }
    Some((digits.parse().ok()?, String::new()))
}
