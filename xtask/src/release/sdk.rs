//! The packages for applications: the SDK's crates and the Python wheel.

use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use super::stage::{Stage, base, files};
use super::{Release, done, sbom};
use crate::run;

/// Builds the packages and returns their file names. They have the versions of their manifests.
pub(super) fn pack(release: &Release, stage: &Stage) -> Result<Vec<String>> {
    let target = stage.place("sdk");
    package_crates(&target, &["--no-verify", "--quiet"])?;
    let dir = target.join("package");
    let mut pip = run::command("python3");
    pip.args(["-m", "pip", "wheel", "--no-deps", "./clients/python", "--wheel-dir"]).arg(&dir);
    done(pip.envs([release.epoch()]))?;
    let packages = files(&dir)?.into_iter().filter(|it| it.is_file());
    packages.map(|it| release.copy(&it, base(&it)?)).collect()
}

/// Checks that each crate compiles from its package alone.
pub(crate) fn verify_crates() -> Result<()> {
    // In a target directory that it has used before, cargo compiles each crate against the previous
    // packages of the other crates, because their versions are the same.
    let target = run::output("mktemp", &["--directory", "--tmpdir", "quipu-crates-XXXXXXXX"])?;
    let verified = package_crates(Path::new(&target), &[]);
    std::fs::remove_dir_all(target)?;
    verified
}

/// Runs `cargo package` on every crate that may be published.
fn package_crates(target: &Path, flags: &[&str]) -> Result<()> {
    let metadata = run::cargo_output(&["metadata", "--format-version", "1", "--no-deps"])?;
    let metadata: Value = serde_json::from_slice(&metadata)?;
    let mut args = [&["package", "--locked", "--allow-dirty", "--no-metadata"], flags].concat();
    for package in sbom::list(&metadata, "packages")?.iter().filter(|it| it["publish"].is_null()) {
        args.extend(["--package", sbom::text(package, "name")?]);
    }
    let target = target.to_string_lossy();
    run::cargo_with(&args, &[("CARGO_TARGET_DIR", &target), ("CARGO_PROFILE_DEV_DEBUG", "false")])
}
