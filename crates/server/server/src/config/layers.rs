//! The sources of settings, and errors that point to the source.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::setting::{Kind, Setting, all, find, nearest};

/// Where a value was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The default value.
    Default,
    /// A line of the configuration file.
    File {
        /// The file.
        path: PathBuf,
        /// Line, from 1.
        line: usize,
    },
    /// An environment variable.
    Environment {
        /// Its name.
        name: String,
    },
    /// A flag of the command line.
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Environment { name } => write!(f, "environment variable {name}"),
            Self::Flag => f.write_str("command line"),
        }
    }
}

/// A value as text, and where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The value as written. Lists are joined by commas.
    pub text: String,
    /// Where it was set.
    pub origin: Origin,
}

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("read configuration file {}: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// The file is not TOML.
    #[error("{}:{line}: {reason}\n  {line} | {text}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Line, from 1.
        line: usize,
        /// The line's text.
        text: String,
        /// The parser's error message.
        reason: String,
    },
    /// An unknown key.
    #[error("{origin}: unknown setting {key:?}{}", hint(suggestion.as_deref()))]
    UnknownKey {
        /// Where it was set.
        origin: Origin,
        /// The key as written.
        key: String,
        /// The key that was probably meant.
        suggestion: Option<String>,
    },
    /// An invalid value.
    #[error("{origin}: {key} = {value:?}: {reason}")]
    Value {
        /// Where it was set.
        origin: Origin,
        /// The setting.
        key: String,
        /// The value as written.
        value: String,
        /// What is expected.
        reason: String,
    },
    /// A setting without a default was not set.
    #[error(
        "setting {key} is missing: put it into the file, set {variable}, or pass --set {key}=…"
    )]
    Missing {
        /// The setting.
        key: String,
        /// The environment variable that would set it.
        variable: String,
    },
    /// Two settings contradict each other.
    #[error("{reason}")]
    Contradiction {
        /// Which settings conflict, and what to change.
        reason: String,
    },
}

fn hint(suggestion: Option<&str>) -> String {
    match suggestion {
        Some(key) => format!("; did you mean {key:?}?"),
        None => "; `quipu config reference` lists all".to_owned(),
    }
}

/// Values by key; later layers win.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    values: BTreeMap<&'static str, Resolved>,
}

impl Layers {
    /// The defaults alone.
    #[must_use]
    pub fn defaults() -> Self {
        let values = all()
            .filter_map(|setting| {
                let text = setting.default?.to_owned();
                Some((setting.key, Resolved { text, origin: Origin::Default }))
            })
            .collect();
        Self { values }
    }

    /// Overrides the current values with those of a file.
    ///
    /// # Errors
    /// Unreadable files, syntax errors and unknown keys, with file and line.
    pub fn file(self, path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|error| ConfigError::Unreadable {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        self.file_text(path, &text)
    }

    /// As [`Self::file`], with the file's text; errors name `path`.
    ///
    /// # Errors
    /// Syntax errors and unknown keys, with file and line.
    pub fn file_text(mut self, path: &Path, text: &str) -> Result<Self, ConfigError> {
        let table = DeTable::parse(text).map_err(|error| {
            let line = line_of(text, error.span().map_or(0, |span| span.start));
            ConfigError::Syntax {
                path: path.to_owned(),
                line,
                text: text.lines().nth(line - 1).unwrap_or_default().to_owned(),
                reason: error.message().to_owned(),
            }
        })?;

        let origin_of = |span: std::ops::Range<usize>| Origin::File {
            path: path.to_owned(),
            line: line_of(text, span.start),
        };
        for (section, value) in table.get_ref() {
            let origin = origin_of(section.span());
            let DeValue::Table(keys) = value.get_ref() else {
                return Err(unknown_key(section.get_ref(), origin));
            };
            for (key, value) in keys {
                let full_key = format!("{}.{}", section.get_ref(), key.get_ref());
                self.set(&full_key, flag_text(value), origin_of(key.span()))?;
            }
        }
        Ok(self)
    }

    /// Overrides the current values with `QUIPU_SECTION__KEY` variables. Other variables are
    /// ignored.
    ///
    /// # Errors
    /// Variables of that form with an unknown key, and those that name a setting with only one
    /// underscore after the section.
    pub fn environment(
        mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        for (name, value) in variables {
            let Some((section, key)) =
                name.strip_prefix("QUIPU_").and_then(|rest| rest.split_once("__"))
            else {
                check_underscores(&name)?;
                continue;
            };
            let full_key = format!("{section}.{key}").to_lowercase().replace('_', "-");
            self.set(&full_key, value, Origin::Environment { name })?;
        }
        Ok(self)
    }

    /// Overrides the current values with `key=value` flags.
    ///
    /// # Errors
    /// Unknown keys, and flags without `=`.
    pub fn flags<'a>(self, flags: impl IntoIterator<Item = &'a str>) -> Result<Self, ConfigError> {
        self.pairs(flags, &Origin::Flag)
    }

    /// Overrides the current values with `key=value` pairs that count as defaults.
    ///
    /// # Errors
    /// As [`Self::flags`].
    pub fn with_defaults<'a>(
        self,
        defaults: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, ConfigError> {
        self.pairs(defaults, &Origin::Default)
    }

    /// Whether a setting has its value from the defaults.
    #[must_use]
    pub fn is_default(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(|value| value.origin == Origin::Default)
    }

    fn pairs<'a>(
        mut self,
        flags: impl IntoIterator<Item = &'a str>,
        origin: &Origin,
    ) -> Result<Self, ConfigError> {
        for flag in flags {
            let (key, value) = flag.split_once('=').ok_or_else(|| ConfigError::Value {
                origin: origin.clone(),
                key: flag.to_owned(),
                value: String::new(),
                reason: "write --set section.key=value".to_owned(),
            })?;
            self.set(key, value.to_owned(), origin.clone())?;
        }
        Ok(self)
    }

    /// Every setting that has a value, in the order of the reference page.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Setting, &Resolved)> {
        all().filter_map(|setting| Some((setting, self.values.get(setting.key)?)))
    }

    pub(super) fn get(&self, key: &'static str) -> Result<&Resolved, ConfigError> {
        self.values
            .get(key)
            .ok_or_else(|| ConfigError::Missing { key: key.to_owned(), variable: variable_of(key) })
    }

    fn set(&mut self, key: &str, text: String, origin: Origin) -> Result<(), ConfigError> {
        let setting = find(key).ok_or_else(|| unknown_key(key, origin.clone()))?;
        let is_reference = text.is_empty() || text.starts_with("file:") || text.starts_with("env:");
        if setting.kind == Kind::Secret && !is_reference {
            // The value is probably the secret itself, so it must not be stored or shown.
            let reason = "write file:PATH or env:NAME; the secret itself would be visible in \
                          process lists and in `quipu config show`";
            return Err(ConfigError::Value {
                origin,
                key: key.to_owned(),
                value: "…".to_owned(),
                reason: reason.to_owned(),
            });
        }

        self.values.insert(setting.key, Resolved { text, origin });
        Ok(())
    }
}

fn variable_of(key: &str) -> String {
    format!("QUIPU_{}", key.replace('.', "__").replace('-', "_").to_uppercase())
}

/// Rejects a variable such as `QUIPU_NODE_ID`, which is probably a misspelling of a setting
/// (`QUIPU_NODE__ID`). Variables that configure clients are exempt.
fn check_underscores(name: &str) -> Result<(), ConfigError> {
    if !name.starts_with("QUIPU_") || ["QUIPU_TLS_CA", "QUIPU_TLS_KEY"].contains(&name) {
        return Ok(());
    }

    let suggestion = all()
        .map(|setting| variable_of(setting.key))
        .find(|variable| variable.replace("__", "_") == name);
    if suggestion.is_none() {
        return Ok(());
    }
    let origin = Origin::Environment { name: name.to_owned() };
    Err(ConfigError::UnknownKey { origin, key: name.to_owned(), suggestion })
}

fn unknown_key(key: &str, origin: Origin) -> ConfigError {
    let suggestion = nearest(key).map(str::to_owned);
    ConfigError::UnknownKey { origin, key: key.to_owned(), suggestion }
}

/// Converts a TOML value to the text that a command-line flag would have for it.
fn flag_text(value: &Spanned<DeValue<'_>>) -> String {
    match value.get_ref() {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(value) => value.to_string(),
            // The number does not fit. Keep its text, so that the setting's parser reports it.
            Err(_) => number.to_string(),
        },
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(truth) => truth.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(items) => items.iter().map(flag_text).collect::<Vec<_>>().join(","),
        DeValue::Table(_) => "{…}".to_owned(),
    }
}

fn line_of(text: &str, byte: usize) -> usize {
    1 + text.bytes().take(byte).filter(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<Layers, ConfigError> {
        Layers::defaults().file_text(Path::new("quipu.toml"), text)
    }

    #[test]
    fn later_layers_win_and_every_value_knows_its_origin() {
        let layers = file("[raft]\nheartbeat = \"200ms\"\nelection-min = \"1s\"\n")
            .and_then(|layers| {
                layers.environment([("QUIPU_RAFT__ELECTION_MIN".into(), "2s".into())])
            })
            .and_then(|layers| layers.flags(["raft.election-max=4s"]))
            .unwrap();
        let show = |key| {
            let resolved = layers.get(key).unwrap();
            format!("{} from {}", resolved.text, resolved.origin)
        };
        assert_eq!(show("raft.heartbeat"), "200ms from quipu.toml:2");
        assert_eq!(
            show("raft.election-min"),
            "2s from environment variable QUIPU_RAFT__ELECTION_MIN"
        );
        assert_eq!(show("raft.election-max"), "4s from command line");
        assert_eq!(show("journal.file-bytes"), "64MiB from default");
    }

    #[test]
    fn an_integer_keeps_its_value_in_every_base() {
        for literal in ["16", "1_6", "0x10", "0o20", "0b10000"] {
            let layers = file(&format!("[node]\nworker-threads = {literal}\n")).unwrap();
            assert_eq!(layers.get("node.worker-threads").unwrap().text, "16", "{literal}");
        }
    }

    #[test]
    fn errors_name_file_line_and_what_was_meant() {
        let cases = [
            (
                "[raft]\nhartbeat = 1\n",
                "quipu.toml:2: unknown setting \"raft.hartbeat\"; did you mean \"raft.heartbeat\"?",
            ),
            (
                "port = 3\n",
                "quipu.toml:1: unknown setting \"port\"; `quipu config reference` lists all",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(file(text).expect_err(text).to_string(), expected);
        }
        let syntax = file("[raft]\nheartbeat = \n").expect_err("no value").to_string();
        assert!(syntax.starts_with("quipu.toml:2: "), "{syntax}");
        let missing = Layers::defaults();
        assert_eq!(
            missing.get("node.data-dir").expect_err("no default").to_string(),
            "setting node.data-dir is missing: put it into the file, set QUIPU_NODE__DATA_DIR, or pass --set node.data-dir=…"
        );
    }

    #[test]
    fn a_variable_with_one_underscore_is_rejected_unless_it_has_another_use() {
        let with = |name: &str| Layers::defaults().environment([(name.into(), "1".into())]);
        let refused = with("QUIPU_STORAGE_MIN_FREE").expect_err("one underscore").to_string();
        assert!(refused.ends_with("did you mean \"QUIPU_STORAGE__MIN_FREE\"?"), "{refused}");
        for name in ["QUIPU_TLS_CA", "QUIPU_TLS_KEY", "QUIPU_SERVERS", "QUIPU_KAFKA_PORT"] {
            with(name).expect(name);
        }
    }
}
