//! The example programs of the released commits, compiled against the current library.
//!
//! The programs start copies of themselves with their own arguments, so an argument cannot select one. This binary
//! selects by its file name instead, such as `kv-fcc1f02`, and the tests create a hard link for each name.
//!
//! The programs are unchanged, except that their `//!` comments are plain comments, because `include!` rejects them.

#[path = "examples/lib.rs"]
mod shared_6500476;
#[path = "../bd4b8758/programs/examples/lib.rs"]
mod shared_bd4b8758;
#[path = "../fcc1f02/programs/examples/lib.rs"]
mod shared_fcc1f02;

macro_rules! programs {
    ($release:ident, $folder:literal, $shared:ident: $($name:ident)*) => {
        mod $release {
            $(mod $name {
                // The programs refer to their shared code as the crate `examples`.
                #[allow(unused_imports)]
                use crate::$shared as examples;

                include!(concat!($folder, stringify!($name), ".rs"));

                pub(super) fn run_main() -> std::process::ExitCode {
                    std::process::Termination::report(main())
                }
            })*

            pub(super) fn run(name: &str) -> anyhow::Result<std::process::ExitCode> {
                match name {
                    $(stringify!($name) => Ok($name::run_main()),)*
                    _ => anyhow::bail!("there is no program {name}"),
                }
            }
        }
    };
}

programs!(of_6500476, "", shared_6500476: counter dinner first kv tail);
programs!(of_fcc1f02, "../fcc1f02/programs/", shared_fcc1f02: counter dinner first kv tail);
programs!(of_bd4b8758, "../bd4b8758/programs/", shared_bd4b8758: counter dinner first kv locks store tail);

fn main() -> anyhow::Result<std::process::ExitCode> {
    let program = std::env::current_exe()?;
    let name = program.file_name().and_then(|name| name.to_str());
    match name.and_then(|name| name.split_once('-')) {
        Some((name, "6500476")) => of_6500476::run(name),
        Some((name, "fcc1f02")) => of_fcc1f02::run(name),
        Some((name, "bd4b8758")) => of_bd4b8758::run(name),
        _ => anyhow::bail!("its name must be that of a program and a commit, such as kv-fcc1f02"),
    }
}
