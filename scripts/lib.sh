# Sourced by the other scripts: common paths and functions.
#
# A script that does not call `needs_linux` must work with the bash 3.2 and the BSD tools of macOS. scripts/portability
# lists what it must avoid.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
name=${0##*/}
system=$(uname -s)

# The cache that builds and checkouts share: RocksDB, tools and released programs.
cache=${RAFT_ACTOR_CACHE:-${XDG_CACHE_HOME:-${HOME:?neither RAFT_ACTOR_CACHE nor HOME is set}/.cache}/raft-actor}

# Cargo's target folder, absolute.
target=${CARGO_TARGET_DIR:-$root/target}
[[ $target == /* ]] || target=$root/$target

# Names the RocksDB that scripts/rocksdb has chosen. Builds outside the checkout pass this file to cargo.
cargo_config=$root/.cargo/config.toml

# The C++ compiler for RocksDB. On macOS, cargo links Apple's C++ library.
if [[ $system == Darwin ]]; then cxx=${CXX:-c++}; else cxx=${CXX:-g++}; fi

# Prints the hashes of the released commits, oldest first.
releases() { awk '!/^#/ { print $2 }' "$root/tests/released/releases.txt"; }

say() { printf '%s: %s\n' "$name" "$*" >&2; }
die() { say "$*"; exit 1; }
needs_linux() { [[ $system == Linux ]] || die "this script needs Linux"; }

# Prints how many cores this process can use. A container can have a quota of fewer cores than it sees.
cores() {
  local count quota period
  count=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
  if { read -r quota period </sys/fs/cgroup/cpu.max; } 2>/dev/null && [[ $quota != max ]] && ((quota < count * period)); then
    count=$(((quota + period - 1) / period))
  fi
  echo "$count"
}

sha256() { if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi; }

# Locks a file through descriptor 9, until this shell and its children have closed it. macOS has Perl, but no flock.
lock() { # FILE
  local waiting="waiting for the process that has locked $1"
  exec 9>"$1" || return
  if command -v flock >/dev/null; then
    flock -n 9 || { say "$waiting"; flock 9; }
  else
    perl -MFcntl=:flock -e 'flock STDOUT, LOCK_EX | LOCK_NB or warn "@ARGV\n"; flock STDOUT, LOCK_EX or die $!' \
      "$name: $waiting" >&9
  fi
}

# Prints the version of a crate in a Cargo.lock, or the last version if there are several.
locked_version() { # CRATE LOCKFILE
  awk -v crate="name = \"$1\"" '
    $0 == crate { hit = 1; next }
    hit && /^version = / { gsub(/^version = "|"$/, ""); version = $0; hit = 0 }
    END { print version }' "$2"
}

# Installs a program from its crate into the cache if it is missing, and prints its path. The tools run for seconds, so
# optimising them would take longer than it saves, except for the named dependencies.
install_tool() ( # CRATE VERSION [DEPENDENCY-TO-OPTIMISE...]
  crate=$1 version=$2 folder=$cache/tools/$1-$2 optimised=
  shift 2
  mkdir -p "$cache/tools" && lock "$folder.lock" || die "cannot write to $cache/tools"
  if [[ ! -x $folder/bin/$crate ]]; then
    say "installing $crate $version into the cache, once"
    for dependency; do optimised+=" --config profile.release.package.$dependency.opt-level=1"; done
    cd "$cache" # away from this workspace's cargo configuration
    unset RUSTFLAGS CARGO_INCREMENTAL
    CARGO_TARGET_DIR=$folder.build CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off \
      CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_DEBUG=0 \
      cargo install "$crate" --version "$version" --locked --quiet --root "$folder" $optimised >&2 ||
      die "cannot install $crate $version: see the messages above"
    rm -rf "$folder.build"
  fi
  printf '%s\n' "$folder/bin/$crate"
)

# Unpacks Debian packages into FOLDER/debian, with the dependencies that this system lacks.
unpack() { # FOLDER PACKAGE...
  local folder=$1 packages work
  shift
  if ! command -v apt-get >/dev/null || ! command -v dpkg-deb >/dev/null; then return 1; fi
  if [[ -z $(apt-cache madison "$1" 2>/dev/null) && $(id -u) == 0 ]]; then apt-get -q update >&2 || true; fi
  # Simulate the installation to list the packages. This needs no privileges.
  packages=$(apt-get install -s --no-install-recommends "$@" 2>/dev/null | awk '/^Inst / { print $2 }')
  [[ -n $packages ]] || return 1
  work=$(mktemp -d "$folder/debian.XXXXXX")
  # Word splitting is intended: each word is a package name. As root, apt tries to drop privileges, which fails here.
  (cd "$work" && apt-get download -q -o APT::Sandbox::User=root $packages >&2) || { rm -rf "$work"; return 1; }
  for package in "$work"/*.deb; do dpkg-deb -x "$package" "$folder/debian"; done
  rm -rf "$work"
}
