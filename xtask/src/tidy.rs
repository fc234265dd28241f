//! Project rules that the compiler does not check. Each message says how to fix the violation.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::workspace::{self, Package};
use crate::{links, run};

mod deadlines;
mod structure;

/// Pages written by `cargo xtask docs`, each with the arguments of the `quipu` command that prints
/// it.
pub(crate) const GENERATED: &[(&str, &[&str])] = &[
    ("docs/reference/config.md", &["config", "reference"]),
    ("docs/reference/errors.md", &["errors"]),
    ("docs/reference/cli.md", &["manual"]),
    ("docs/reference/metrics.md", &["metrics"]),
    ("docs/reference/kafka.md", &["kafka-reference"]),
];

/// The folders of `crates/`, each with the other folders that its crates may depend on.
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("model", &["base"]),
    ("storage", &["base", "model"]),
    ("cluster", &["base", "model", "storage"]),
    ("server", &["base", "model", "storage", "cluster"]),
    ("sdk", &["base", "model"]),
    ("apps", &["base", "model", "storage", "sdk"]),
    ("testing", &["base", "model", "storage", "cluster", "server", "sdk", "apps"]),
];

/// The crate that may depend on the layer `server` in addition.
const BINARY: &str = "quipu";

/// External packages, each with the only crate that may use it.
const EXCLUSIVE_DEPENDENCIES: &[(&str, &str)] =
    &[("openraft", "quipu-consensus"), ("rocksdb", "quipu-kv"), ("object_store", "quipu-objects")];

/// External packages that only tests may use, each with the crate to use instead.
const TEST_DEPENDENCIES: &[(&str, &str)] = &[("kafka-protocol", "quipu-kafka-wire")];

/// The code of the replicated state machines, as the starts of its paths.
const STATE_MACHINES: &[&str] = &[
    "crates/cluster/metadata/src/state_machine",
    "crates/cluster/shard/src/state_machine",
    "crates/model/delivery/src",
    "crates/model/group-state/src",
    "crates/storage/partition/src",
];

/// Words that replicated state machines must not contain.
const NOT_IN_STATE_MACHINES: &[&str] =
    &["HashMap", "HashSet", "SystemTime", "Instant::", "Clock", "Rng"];

/// The code that [`parses_unchecked_json`] skips, as the starts of its paths.
const DIRECT_JSON_PARSERS: &[&str] = &[
    // This calls `check_keys`.
    "crates/model/access/src/jwt.rs",
    // These parse no `Value`, and must accept every key.
    "crates/apps/cli/src/publish.rs",
    "crates/cluster/metadata/src/bootstrap/introduction.rs",
    "crates/cluster/metadata/src/restore.rs",
    "crates/cluster/search/src/attributes.rs",
    "crates/model/schema/src/text.rs",
    // These are tests.
    "crates/testing/",
    "jepsen/",
    "tests/",
];

/// Checks all rules and reports every violation.
pub(crate) fn tidy() -> Result<()> {
    let mut breaches = Vec::new();
    let packages = workspace::packages()?;
    for package in &packages {
        let Some(layer) = package.layer() else { continue };
        check_directions(package, layer, &packages, &mut breaches);
        check_external_dependencies(package, &mut breaches);
        structure::check(&package.folder, &mut breaches)?;
    }

    for dir in ["crates", "tests", "jepsen"] {
        for file in sources(&run::root().join(dir))? {
            source(&file, &mut breaches)?;
        }
    }
    for start in STATE_MACHINES.iter().filter(|start| !run::root().join(start).exists()) {
        breaches.push(format!("{start} has moved: correct STATE_MACHINES in xtask/src/tidy.rs"));
    }
    adr_index(&mut breaches)?;
    deadlines::check(&mut breaches)?;
    links::check(&mut breaches)?;
    crate::planted::check_finders(&mut breaches)?;

    for breach in &breaches {
        run::say(&format!("tidy: {breach}"));
    }
    ensure!(breaches.is_empty(), "{} rule(s) broken", breaches.len());
    Ok(())
}

/// Checks that every dependency stays in its layer, or points to one that [`LAYERS`] allows.
fn check_directions(package: &Package, layer: &str, all: &[Package], breaches: &mut Vec<String>) {
    let Some((_, below)) = LAYERS.iter().find(|(known, _)| *known == layer) else {
        breaches.push(format!("crates/{layer} is not a layer: see ARCHITECTURE.md"));
        return;
    };
    let mut allowed = [below, &[layer][..]].concat();
    if package.name == BINARY {
        allowed.push("server");
    }

    for used in all.iter().filter(|it| package.dependencies.contains(&it.name)) {
        if !used.layer().is_some_and(|it| allowed.contains(&it)) {
            breaches.push(format!(
                "{} depends on {}, but may depend only on {allowed:?}: move the shared code to \
                 one of those",
                package.folder, used.folder
            ));
        }
    }
}

fn check_external_dependencies(package: &Package, breaches: &mut Vec<String>) {
    let name = &package.name;
    for &(external, owner) in EXCLUSIVE_DEPENDENCIES {
        if name != owner && package.dependencies.contains(external) {
            breaches.push(format!("{name} uses {external}: go through {owner}"));
        }
    }
    for &(external, instead) in TEST_DEPENDENCIES {
        if package.dependencies.contains(external) {
            breaches.push(format!("{name} uses {external} outside its tests: use {instead}"));
        }
    }
}

fn sources(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(sources(&path)?);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn source(path: &Path, breaches: &mut Vec<String>) -> Result<()> {
    let text = std::fs::read_to_string(path)?;
    let shown = path.strip_prefix(run::root()).unwrap_or(path).display();
    let name = shown.to_string();
    if let Some(start) = missing_documentation(&name, &text) {
        breaches.push(format!("{shown}: a crate must start with its documentation: {start}"));
    }
    // A program compiled in one checkout also runs for other checkouts that share its target
    // directory.
    if text.contains(concat!("env!(\"", "CARGO_MANIFEST_DIR")) {
        breaches.push(format!("{shown}: read CARGO_MANIFEST_DIR at run time, not at compile time"));
    }
    let todo = text.lines().position(|line| line.contains("TODO") && !line.contains("TODO(#"));
    if let Some(at) = todo {
        breaches.push(format!("{shown}:{}: write TODO(#issue), or do it", at + 1));
    }
    if parses_unchecked_json(&name, &text) {
        breaches.push(format!(
            "{shown}: parse with quipu_json, because a `Value` can overflow the stack"
        ));
    }
    for word in nondeterminism(&name, &text) {
        breaches.push(format!(
            "{shown}: {word} in a state machine would make replicas diverge; pass the value in with \
             the command"
        ));
    }
    Ok(())
}

/// If the file is the root of a crate that does not start with its documentation, how it should.
fn missing_documentation(path: &str, text: &str) -> Option<&'static str> {
    if !path.ends_with("/lib.rs") {
        return None;
    }
    let first = text.lines().find(|line| !line.starts_with("// ")).unwrap_or_default();

    if path.starts_with("crates/sdk/") {
        let readme = r#"doc = include_str!("../README.md")"#;
        let is_documented = first.starts_with("#![") && first.contains(readme);
        return (!is_documented).then_some(readme);
    }
    (!first.starts_with("//!")).then_some("//!")
}

/// The words of [`NOT_IN_STATE_MACHINES`] in a file, if it is part of a replicated state machine.
fn nondeterminism(path: &str, text: &str) -> Vec<&'static str> {
    if !STATE_MACHINES.iter().any(|start| path.starts_with(start)) {
        return Vec::new();
    }

    let lines = code_lines(path, text);
    let is_used = |word: &&str| lines.iter().any(|line| line.contains(word));
    NOT_IN_STATE_MACHINES.iter().copied().filter(is_used).collect()
}

/// Whether a file calls a parser of `serde_json`, and names a type that may be its `Value`.
fn parses_unchecked_json(path: &str, text: &str) -> bool {
    if DIRECT_JSON_PARSERS.iter().any(|start| path.starts_with(start)) {
        return false;
    }

    let lines = code_lines(path, text);
    let names_value = lines
        .iter()
        .filter(|line| line.contains("serde_json::"))
        .flat_map(|line| line.split(|it: char| !it.is_alphanumeric()))
        .any(|word| word == "Value");
    let is_generic = lines.iter().any(|line| line.contains("DeserializeOwned"));
    let is_parser = |line: &&str| {
        line.contains("serde_json::from_") || line.contains("serde_json::Deserializer")
    };
    lines.iter().any(is_parser) && (is_generic || names_value)
}

/// The lines of a file that are neither comments nor tests.
fn code_lines<'a>(path: &str, text: &'a str) -> Vec<&'a str> {
    if path.contains("/tests/") || path.ends_with("/tests.rs") {
        return Vec::new();
    }
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code.lines().filter(|line| !line.trim().starts_with("//")).collect()
}

/// Checks that docs/adr/README.md lists every decision record.
fn adr_index(breaches: &mut Vec<String>) -> Result<()> {
    let dir = run::root().join("docs/adr");
    let index = std::fs::read_to_string(dir.join("README.md"))?;
    for entry in std::fs::read_dir(&dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != "README.md" && !index.contains(&name) {
            breaches.push(format!("docs/adr/README.md does not list {name}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_starts_with_its_documentation() {
        let is_documented = |path, text| missing_documentation(path, text).is_none();
        let readme = "#![doc = include_str!(\"../README.md\")]";
        assert!(is_documented("crates/base/types/src/lib.rs", "//! Types."));
        assert!(!is_documented("crates/base/types/src/lib.rs", "mod a;\n//! Types."));
        assert!(is_documented("crates/sdk/client/src/lib.rs", readme));
        assert!(!is_documented("crates/sdk/client/src/lib.rs", "//! A client."));
    }

    #[test]
    fn every_file_of_a_state_machine_is_checked_up_to_its_tests() {
        let text = "#[cfg(test)]\nmod fixtures;\nHashMap\n// Rng\n#[cfg(test)]\nmod tests {\nClock";
        for start in STATE_MACHINES {
            assert_eq!(nondeterminism(&format!("{start}/deep/file.rs"), text), ["HashMap"]);
            assert_eq!(nondeterminism(&format!("{start}/tests/file.rs"), text), [""; 0]);
        }
        assert_eq!(nondeterminism("crates/sdk/client/src/call.rs", text), [""; 0]);
    }

    /// Whether the rules accept a new dependency of one of our crates.
    fn may_use(user: &str, used: &str) -> bool {
        let mut others = workspace::packages().unwrap();
        let mut user = others.remove(others.iter().position(|it| it.name == user).unwrap());
        user.dependencies = [used.to_owned()].into();

        let mut breaches = Vec::new();
        check_directions(&user, user.layer().unwrap(), &others, &mut breaches);
        check_external_dependencies(&user, &mut breaches);
        breaches.is_empty()
    }

    #[test]
    fn dependencies_point_only_to_lower_layers() {
        assert!(may_use("quipu-broker", "quipu-node"));
        assert!(!may_use("quipu-node", "quipu-broker"));
        assert!(!may_use("quipu-broker", "quipu-client"));
        assert!(!may_use("quipu-broker", "xtask"));
    }

    #[test]
    fn no_client_but_the_binary_uses_the_server() {
        assert!(may_use("quipu", "quipu-broker"));
        for client in ["quipu-cli", "quipu-client"] {
            assert!(!may_use(client, "quipu-broker"), "{client}");
            assert!(!may_use(client, "quipu-node"), "{client}");
        }
    }

    #[test]
    fn only_its_owner_uses_an_exclusive_dependency() {
        assert!(may_use("quipu-kv", "rocksdb"));
        assert!(!may_use("quipu-shard", "rocksdb"));
    }
}
