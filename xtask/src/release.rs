//! `cargo xtask release`: builds and packages the release artifacts.
//!
//! The output is reproducible: the same binary, commit and version give the same bytes. Timestamps
//! come from the commit (`SOURCE_DATE_EPOCH`), files are owned by root, and entries are sorted.

mod deb;
mod sbom;
mod sdk;
mod signature;
mod stage;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

pub(crate) use crate::release::sdk::verify_crates;
use crate::release::stage::Stage;
use crate::status::Status;
use crate::{packages, run};

const USAGE: &str = "\
Usage: cargo xtask release [--key FILE] [--binary FILE] [--version VERSION] [--out DIR] [--test]

Writes quipu-VERSION-MACHINE.tar.gz, quipu_VERSION-1_ARCHITECTURE.deb, the binary alone as
quipu-VERSION-MACHINE, quipu-VERSION.cdx.json, the SDK's crates, the Python wheel and SHA256SUMS
into target-dir/release-artifacts.

  --key FILE         sign SHA256SUMS with this SSH key; see docs/how-to/install.md#verify-a-release.
                     Every part of the long set must have passed; see cargo xtask status
  --binary FILE      package this binary instead of building a release
  --version VERSION  give the binary's packages this version instead of the workspace's
  --out DIR          write to this directory instead of release-artifacts
  --test             accept a binary with failpoints and skip compression; only for package tests
";

/// The features of the released binary, in addition to the default ones.
const FEATURES: &str = "--features=quipu/otel";

/// The inputs and options of a release.
struct Release {
    version: String,
    /// Debian's name for the architecture.
    architecture: String,
    /// The timestamp given to all files, in seconds since the Unix epoch.
    date: u64,
    binary: PathBuf,
    out: PathBuf,
    /// The SSH key that signs the checksums.
    key: Option<PathBuf>,
    is_test: bool,
}

/// Builds the released binary. The soak run and the measurements use the same one.
pub(crate) fn build() -> Result<()> {
    packages::install_for_release()?;
    run::cargo(&["build", "--release", "--locked", "--package=quipu", "--bin=quipu", FEATURES])
}

/// Builds all release artifacts.
pub(crate) fn release(words: &[&str]) -> Result<()> {
    if words.contains(&"--help") || words.contains(&"-h") {
        run::say(USAGE);
        return Ok(());
    }
    let mut release = Release::asked_for(words)?;
    packages::install_packing()?;
    release.key.as_deref().map(signature::check_key).transpose()?;
    release.check_out()?;
    release.check_proof()?;
    if release.binary.as_os_str().is_empty() {
        build()?;
        release.binary = run::target_dir().join("release/quipu");
    }
    release.check_binary()?;
    if release.out.exists() {
        std::fs::remove_dir_all(&release.out).context("empty the directory of artifacts")?;
    }
    let stage = Stage::fill(&release)?;
    let mut made = vec![
        release.tarball(&stage)?,
        deb::pack(&release, &stage)?,
        release.copy(&stage.binary(), release.name())?,
        release.copy(&stage.bill(), format!("quipu-{}.cdx.json", release.version))?,
    ];
    made.extend(sdk::pack(&release, &stage)?);
    stage.remove()?;
    release.checksums(&made)?;
    made.iter().for_each(|name| run::say(&format!("{}", release.out.join(name).display())));
    let Some(key) = &release.key else {
        run::say("the checksums are not signed, because --key was not given");
        return Ok(());
    };
    signature::sign(&release.out.join("SHA256SUMS"), key)
}

impl Release {
    fn asked_for(words: &[&str]) -> Result<Self> {
        let mut release = Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            architecture: output(Command::new("dpkg").arg("--print-architecture"))?,
            date: commit_date()?,
            binary: PathBuf::new(),
            out: run::target_dir().join("release-artifacts"),
            key: None,
            is_test: false,
        };
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} requires a value"));
            match word {
                "--binary" => release.binary = std::path::absolute(value()?)?,
                "--version" => value()?.clone_into(&mut release.version),
                "--out" => release.out = std::path::absolute(value()?)?,
                "--key" => release.key = Some(std::path::absolute(value()?)?),
                "--test" => release.is_test = true,
                _ => bail!("unknown flag {word}\n{USAGE}"),
            }
        }
        let is_version = |it: char| it.is_ascii_alphanumeric() || ".~+".contains(it);
        ensure!(
            release.version.starts_with(|it: char| it.is_ascii_digit())
                && release.version.chars().all(is_version),
            "{:?} is not a valid version: it must start with a digit and contain only letters, \
             digits and . ~ +",
            release.version
        );
        Ok(release)
    }

    /// Rejects a binary with failpoints, unless the packages are for tests.
    fn check_binary(&self) -> Result<()> {
        let said = output(Command::new(&self.binary).arg("--version"))?;
        ensure!(
            self.is_test || !said.contains("failpoints"),
            "{} is {said}, which is not a release build; build one without the feature, or \
             package it with --test",
            self.binary.display()
        );
        Ok(())
    }

    /// A signature says that the release is sound, so it requires the whole long set.
    fn check_proof(&self) -> Result<()> {
        if self.key.is_none() || self.is_test {
            return Ok(());
        }
        let status = Status::of_checkout()?;
        let open = Vec::from_iter(status.open().iter().map(|(part, _)| part.name));
        ensure!(
            open.is_empty(),
            "these parts of the long set have not passed on this checkout: {}; run `cargo xtask \
             test --all`, or build without --key",
            open.join(", ")
        );
        Ok(())
    }

    /// Rejects an output directory with other files than artifacts, because it will be emptied.
    fn check_out(&self) -> Result<()> {
        for entry in std::fs::read_dir(&self.out).into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let version = name.strip_prefix("quipu-").or_else(|| name.strip_prefix("quipu_"));
            let is_artifact = name.starts_with("SHA256SUMS")
                || (version.is_some() && name.ends_with(".crate"))
                || version.is_some_and(|it| it.starts_with(|it: char| it.is_ascii_digit()));
            ensure!(
                name == ".stage" || (is_artifact && entry.file_type()?.is_file()),
                "{} contains {name}, which is not part of a release; give --out an empty directory",
                self.out.display()
            );
        }
        Ok(())
    }

    /// The name of the binary among the artifacts, and of the tarball's directory.
    fn name(&self) -> String {
        format!("quipu-{}-{}-linux", self.version, std::env::consts::ARCH)
    }

    /// The environment variable that sets the timestamp of files.
    fn epoch(&self) -> (&'static str, String) {
        ("SOURCE_DATE_EPOCH", self.date.to_string())
    }

    fn tarball(&self, stage: &Stage) -> Result<String> {
        let dir = self.name();
        let name = format!("{dir}.tar.gz");
        let root = stage.tarball(&dir)?;
        let level = if self.is_test { "gzip -n -1" } else { "gzip -n -9" };
        let mut tar = Command::new("tar");
        tar.args(["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
            .arg(format!("--mtime=@{}", self.date))
            .args(["--format=gnu", "--use-compress-program", level, "--file"])
            .arg(self.out.join(&name))
            .arg("--directory")
            .arg(root.parent().context("the staged tarball has no parent directory")?)
            .arg(&dir);
        done(&mut tar)?;
        Ok(name)
    }

    fn copy(&self, staged: &Path, name: String) -> Result<String> {
        std::fs::copy(staged, self.out.join(&name))?;
        Ok(name)
    }

    fn checksums(&self, names: &[String]) -> Result<()> {
        let mut names: Vec<&String> = names.iter().collect();
        names.sort();
        let sums = output(Command::new("sha256sum").args(names).current_dir(&self.out))?;
        std::fs::write(self.out.join("SHA256SUMS"), sums + "\n")?;
        Ok(())
    }
}

/// Returns `SOURCE_DATE_EPOCH` if it is set, and the commit time otherwise.
fn commit_date() -> Result<u64> {
    let said = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(said) => said,
        Err(_) => output(run::command("git").args(["log", "-1", "--format=%ct"]))?,
    };
    said.parse().with_context(|| format!("{said:?} is not a number of seconds"))
}

/// Runs a program and returns its output without the trailing newline.
fn output(command: &mut Command) -> Result<String> {
    let named = command.get_program().to_owned();
    let output = command.output().with_context(|| format!("start {}", named.display()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} failed: {}\n{said}", named.display(), output.status);
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Runs a program and discards its output.
fn done(command: &mut Command) -> Result<()> {
    output(command).map(|_| ())
}

/// Writes a file with the given permissions, creating its parent directories.
fn put(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;

    std::fs::create_dir_all(path.parent().context("the file has no parent directory")?)?;
    std::fs::write(path, bytes).with_context(|| format!("write {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    Ok(())
}
