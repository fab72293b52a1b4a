//! The example programs of the released commits, as they were written against them, compiled with the present version.
//!
//! A program starts other processes of itself, and gives them arguments of its own. So this binary runs the one whose name it
//! has, such as `kv-fcc1f02`: the tests make a hard link for each.
//!
//! The only change to the programs is that the comment at the top is no documentation, which `include!` refuses.

#[path = "examples/lib.rs"]
mod shared_6500476;
#[path = "../fcc1f02/programs/examples/lib.rs"]
mod shared_fcc1f02;

macro_rules! programs {
    ($release:ident, $folder:literal, $shared:ident: $($name:ident)*) => {
        mod $release {
            $(mod $name {
                // They name what they share by the name of its crate.
                #[allow(unused_imports)]
                use crate::$shared as examples;

                include!(concat!($folder, stringify!($name), ".rs"));

                pub(super) fn run() -> anyhow::Result<()> {
                    main()
                }
            })*

            pub(super) fn run(name: &str) -> anyhow::Result<()> {
                match name {
                    $(stringify!($name) => $name::run(),)*
                    _ => anyhow::bail!("there is no program {name}"),
                }
            }
        }
    };
}

programs!(of_6500476, "", shared_6500476: counter dinner first kv tail);
programs!(of_fcc1f02, "../fcc1f02/programs/", shared_fcc1f02: counter dinner first kv tail);

fn main() -> anyhow::Result<()> {
    let program = std::env::current_exe()?;
    let name = program.file_name().and_then(|name| name.to_str());
    match name.and_then(|name| name.split_once('-')) {
        Some((name, "6500476")) => of_6500476::run(name),
        Some((name, "fcc1f02")) => of_fcc1f02::run(name),
        _ => anyhow::bail!("its name must be that of a program and a commit, such as kv-fcc1f02"),
    }
}
