//! The packages of the workspace and their dependencies, as `cargo metadata` reports them.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::run;

/// The files and folders that affect the build of every package.
const BUILD_SETTINGS: &[&str] = &["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo"];

/// A member of the workspace.
#[derive(Debug, Default)]
pub(crate) struct Package {
    pub(crate) name: String,
    /// Its folder in the checkout.
    pub(crate) folder: String,
    /// The names of the packages that its code and its build script use.
    pub(crate) dependencies: BTreeSet<String>,
    /// The same for its tests.
    pub(crate) dev_dependencies: BTreeSet<String>,
}

impl Package {
    fn of_metadata(metadata: &Value, root: &str) -> Option<Self> {
        let manifest = Path::new(metadata["manifest_path"].as_str()?);
        let mut package = Self {
            name: metadata["name"].as_str()?.to_owned(),
            folder: manifest.parent()?.strip_prefix(root).ok()?.display().to_string(),
            ..Self::default()
        };

        for dependency in metadata["dependencies"].as_array()? {
            let name = dependency["name"].as_str()?.to_owned();
            if dependency["kind"] == "dev" {
                package.dev_dependencies.insert(name);
            } else {
                package.dependencies.insert(name);
            }
        }
        Some(package)
    }

    /// The folder of `crates/` that contains the package, if any.
    pub(crate) fn layer(&self) -> Option<&str> {
        self.folder.strip_prefix("crates/")?.split('/').next()
    }

    fn is_built_from(&self, file: &Path) -> bool {
        file.starts_with(&self.folder)
            || BUILD_SETTINGS.iter().any(|path| file.starts_with(path))
            || (self.name == "quipu-proto" && file.starts_with("proto"))
    }
}

pub(crate) fn packages() -> Result<Vec<Package>> {
    let metadata = run::cargo_output(&["metadata", "--format-version", "1", "--no-deps"])?;
    let metadata: Value = serde_json::from_slice(&metadata)?;
    let root = metadata["workspace_root"].as_str().context("cargo reported no workspace")?;
    let packages = metadata["packages"].as_array().context("cargo reported no packages")?;

    let read = |it| Package::of_metadata(it, root).context("cargo reported an incomplete package");
    packages.iter().map(read).collect()
}

/// The folders of the packages whose code or tests are compiled from any of these files.
pub(crate) fn affected_by(files: &[String]) -> Result<BTreeSet<String>> {
    let packages = packages()?;
    let is_edited = |it: &&Package| files.iter().any(|file| it.is_built_from(Path::new(file)));

    let mut pending = Vec::from_iter(packages.iter().filter(is_edited));
    let mut rebuilt = BTreeSet::new();
    while let Some(package) = pending.pop() {
        if rebuilt.insert(package.name.clone()) {
            pending.extend(packages.iter().filter(|it| it.dependencies.contains(&package.name)));
        }
    }

    let is_affected =
        |it: &Package| rebuilt.contains(&it.name) || !rebuilt.is_disjoint(&it.dev_dependencies);
    Ok(packages.into_iter().filter(is_affected).map(|it| it.folder).collect())
}
