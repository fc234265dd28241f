//! Installs required system packages. The build needs libclang to generate RocksDB's bindings, a
//! C++ compiler, and make for the allocator. The tests of TLS need the `openssl` command. The chaos
//! suite needs network and file system tools. A release needs Debian's packaging tools.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::rocksdb;
use crate::run::{command, output, say};

/// Debian packages, each with files that indicate that it is installed.
pub(crate) type Packages = &'static [(&'static str, &'static [&'static str])];

/// The packages of every build.
const PACKAGES: Packages = &[
    ("libclang-dev", &["/usr/lib/llvm-*/lib/libclang.so", "/usr/lib/llvm-*/lib/libclang.so.1"]),
    ("g++", &["/usr/bin/g++"]),
    ("make", &["/usr/bin/make"]),
    ("openssl", &["/usr/bin/openssl"]),
];

/// The packages that the chaos suite uses to create networks and inject faults.
const NETWORK: Packages = &[
    ("iproute2", &["/usr/sbin/ip", "/sbin/ip"]),
    ("iptables", &["/usr/sbin/iptables", "/sbin/iptables"]),
    ("e2fsprogs", &["/usr/sbin/mkfs.ext4", "/sbin/mkfs.ext4"]),
];

/// The compiler of the debug build's RocksDB.
const DEBUG_COMPILER: Packages = &[("clang", &["/usr/bin/clang++"])];

/// The packages needed to package a release.
const PACKING: Packages = &[
    ("binutils", &["/usr/bin/strip"]),
    ("dpkg-dev", &["/usr/bin/dpkg-shlibdeps"]),
    ("openssh-client", &["/usr/bin/ssh-keygen"]),
    ("python3-pip", &["/usr/bin/pip3"]),
    ("xz-utils", &["/usr/bin/xz"]),
];

/// The packages that the tests need on every machine. They start their own PostgreSQL and
/// PgBouncer, so the services of those packages may be disabled.
const TESTING: Packages = &[
    ("curl", &["/usr/bin/curl"]),
    ("pgbouncer", &["/usr/sbin/pgbouncer"]),
    ("postgresql", &["/usr/lib/postgresql/*/bin/initdb"]),
    ("procps", &["/usr/bin/ps", "/bin/ps"]),
    ("python3-pip", &["/usr/bin/pip3"]),
    ("python3-venv", &["/usr/lib/python3*/ensurepip"]),
];

/// What the scenarios on Kubernetes need for the outbox relay, and to read the files of a sink.
pub(crate) const KUBERNETES: Packages =
    &[("postgresql", &["/usr/lib/postgresql/*/bin/initdb"]), ("zstd", &["/usr/bin/zstd"])];

/// The Kafka clients of the quick tests.
pub(crate) const KAFKA_CLIENTS: Packages = &[
    ("kcat", &["/usr/bin/kcat"]),
    ("python3-confluent-kafka", &["/usr/lib/python3/dist-packages/confluent_kafka"]),
];

/// The browser that tests the console, and the monospace font of its pictures.
pub(crate) const BROWSER: Packages = &[
    ("chromium", &["/usr/bin/chromium"]),
    ("fonts-jetbrains-mono", &["/usr/share/fonts/truetype/jetbrains-mono"]),
];

/// What the long tests of the Python package start. Pyright runs on Node.js.
pub(crate) const PYTHON: Packages = &[
    ("nodejs", &["/usr/bin/node", "/usr/local/bin/node"]),
    ("prometheus", &["/usr/bin/prometheus"]),
];

/// The counter of instructions, and the clients of its loads.
pub(crate) const COUNTS: Packages = &[
    ("python3-confluent-kafka", &["/usr/lib/python3/dist-packages/confluent_kafka"]),
    ("python3-grpcio", &["/usr/lib/python3/dist-packages/grpc"]),
    ("valgrind", &["/usr/bin/valgrind"]),
];

/// The checker of Debian packages.
pub(crate) const LINTIAN: Packages = &[("lintian", &["/usr/bin/lintian"])];

/// Installs any missing packages, if it can. The tests that need them report if they are missing.
pub(crate) fn install_optional(packages: Packages) {
    if let Err(error) = install_all(packages) {
        say(&format!("some tests will be skipped: {error:#}"));
    }
}

/// Installs any missing packages of the tests. This must happen before the first test starts,
/// because `sudo` may ask for a password.
pub(crate) fn install_for_tests() -> Result<()> {
    install_optional(TESTING);
    install_optional(KAFKA_CLIENTS);
    install_for_chaos()
}

/// Whether tests can mount disk images. Even root cannot in a container without privileges.
pub(crate) fn can_mount() -> bool {
    Path::new("/dev/loop-control").exists() && output("unshare", &["--mount", "true"]).is_ok()
}

/// Installs any missing packaging tools.
pub(crate) fn install_packing() -> Result<()> {
    install_all(PACKING)
}

/// Installs any missing dependencies of the debug build. Does nothing on a machine that is already
/// set up.
pub(crate) fn install() -> Result<()> {
    if !has_own_llvm() {
        // One run of `apt-get` is faster than two. Without clang, RocksDB is compiled with g++.
        install_all(&[PACKAGES, DEBUG_COMPILER].concat()).or_else(|_| install_all(PACKAGES))?;
    }
    rocksdb::DEBUG.set_up()
}

/// The same for a release build.
pub(crate) fn install_for_release() -> Result<()> {
    if !has_own_llvm() {
        install_all(PACKAGES)?;
    }
    rocksdb::RELEASE.set_up()
}

/// Whether the user has named a libclang, and so installs the compilers without this program.
fn has_own_llvm() -> bool {
    std::env::var_os("LIBCLANG_PATH").is_some()
}

/// Installs any missing build dependencies, and the tools of the chaos suite. Without the tools, the
/// suite skips some faults and reports that.
pub(crate) fn install_for_chaos() -> Result<()> {
    install()?;
    if is_root() {
        install_optional(NETWORK);
    }
    Ok(())
}

fn install_all(packages: &[(&str, &[&str])]) -> Result<()> {
    let missing: Vec<&str> = packages
        .iter()
        .filter(|(_, files)| !files.iter().any(|file| exists(file)))
        .map(|(name, _)| *name)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let how = if is_root() { "once" } else { "once, with sudo" };
    say(&format!("installing {} ({how})", missing.join(", ")));
    let install = [&["install", "-y", "-qq", "--no-install-recommends"], &missing[..]].concat();
    apt(&["update", "-qq"]).and_then(|()| apt(&install)).with_context(|| {
        format!("run `apt-get install {}` as root, or install the equivalents", missing.join(" "))
    })
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|it| it.uid() == 0)
}

/// Runs `apt-get`, retrying on unreliable mirrors and waiting for concurrent installations.
fn apt(args: &[&str]) -> Result<()> {
    // Both programs set a variable and then run a command. By default, `sudo` drops the proxy.
    let (program, flags): (_, &[&str]) = if is_root() {
        ("env", &[])
    } else {
        ("sudo", &["--preserve-env=http_proxy,https_proxy,no_proxy"])
    };
    let status = command(program)
        .args(flags)
        .args(["DEBIAN_FRONTEND=noninteractive", "apt-get"])
        .args(["-o", "Acquire::Retries=10", "-o", "DPkg::Lock::Timeout=300"])
        .args(args)
        .status()
        .with_context(|| format!("start {program}"))?;
    ensure!(status.success(), "apt-get {} failed: {status}", args.join(" "));
    Ok(())
}

/// Whether a path exists; one `*` may stand for the rest of a component.
fn exists(pattern: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else {
        return Path::new(pattern).exists();
    };
    let (dir, prefix) = before.rsplit_once('/').expect("patterns are absolute");
    let Ok(entries) = std::fs::read_dir(dir) else { return false };
    entries.flatten().any(|entry| {
        let name = entry.file_name();
        let fits = name.to_str().is_some_and(|name| name.starts_with(prefix));
        fits && Path::new(&format!("{dir}/{}{after}", name.to_string_lossy())).exists()
    })
}
