//! The values of the schema registry that the metadata, the broker and the client share.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::limits::SUBJECT_BYTES_MAX;

/// The annotation at the root of a JSON Schema or an Avro schema that names the owner of its type.
pub const OWNER_KEYWORD: &str = "x-owner";

/// The highest schema id and version number. Confluent's clients read both as signed 32-bit
/// numbers.
pub const NUMBER_MAX: u32 = i32::MAX.unsigned_abs();

/// The id of a schema in one cluster, from 1 to [`NUMBER_MAX`]. The registry never assigns an id
/// twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaId(u32);

impl SchemaId {
    const URI_PATH: &str = "/schemas/ids/";

    /// The value of the header `ce_dataschema` that names this schema.
    #[must_use]
    pub fn uri(self) -> String {
        format!("{}{self}", Self::URI_PATH)
    }

    /// The id in a URI that ends as [`Self::uri`] does, whatever its host is.
    #[must_use]
    pub fn from_uri(uri: &str) -> Option<Self> {
        let (_, id) = uri.rsplit_once(Self::URI_PATH)?;
        id.parse().ok().map(Self)
    }

    /// Wraps an id.
    #[must_use]
    pub const fn new(value: u32) -> Self {
        Self(value)
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A hash of a schema's format, canonical form and references, written as a UUID. Schemas with the
/// same GUID are the same schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaGuid(Uuid);

impl SchemaGuid {
    /// Wraps the 16 bytes, in the order in which they are written.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }

    /// The 16 bytes.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }
}

impl fmt::Display for SchemaGuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for SchemaGuid {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        Uuid::try_parse(text)
            .map(Self)
            .map_err(|_| InvalidValue::new("schema GUID", text, "a UUID".to_owned()))
    }
}

/// The name of a sequence of schema versions: 1 to 512 bytes without control characters. It may
/// contain `/`, because Protobuf serializers use the path of an import as its subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subject(Arc<str>);

/// The reason why a string is not a valid subject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSubject {
    /// The name is empty or too long.
    #[error("a subject has {actual} bytes: use 1 to {SUBJECT_BYTES_MAX}")]
    Length {
        /// Its length in bytes.
        actual: usize,
    },
    /// The name contains a control character.
    #[error("subject {0:?} contains a control character: remove it")]
    Control(String),
    /// The name starts with `:.`, which selects a context in Confluent's registry.
    #[error("subject {0:?} names a context, and contexts are not supported: remove the prefix")]
    Context(String),
}

impl Subject {
    /// Validates a name.
    ///
    /// # Errors
    /// [`InvalidSubject`] names the rule that is violated.
    pub fn new(name: &str) -> Result<Self, InvalidSubject> {
        if !(1..=SUBJECT_BYTES_MAX).contains(&name.len()) {
            Err(InvalidSubject::Length { actual: name.len() })
        } else if name.contains(char::is_control) {
            Err(InvalidSubject::Control(name.to_owned()))
        } else if name.starts_with(":.") {
            Err(InvalidSubject::Context(name.to_owned()))
        } else {
            Ok(Self(name.into()))
        }
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Borrow<str> for Subject {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Subject {
    type Error = InvalidSubject;

    fn try_from(name: String) -> Result<Self, InvalidSubject> {
        Self::new(&name)
    }
}

impl From<Subject> for String {
    fn from(subject: Subject) -> Self {
        subject.0.to_string()
    }
}

/// A text is not one of the values of a type in this module.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not a valid {what}: use {expected}")]
pub struct InvalidValue {
    what: &'static str,
    given: String,
    expected: String,
}

impl InvalidValue {
    fn new(what: &'static str, given: &str, expected: String) -> Self {
        Self { what, given: format!("{given:.64}"), expected }
    }
}

/// Defines an enum whose values have names. The names are persisted and sent; never reuse one.
macro_rules! named {
    (
        $(#[$doc:meta])* $name:ident, $what:literal:
        $($(#[$meta:meta])* $variant:ident = $text:literal,)+
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$meta])* #[serde(rename = $text)] $variant,)+
        }

        impl $name {
            /// Every value.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The name in capitals, as in Confluent's API.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }

        /// Ignores case, and accepts `-` for `_`.
        impl FromStr for $name {
            type Err = InvalidValue;

            fn from_str(text: &str) -> Result<Self, InvalidValue> {
                let name = text.replace('-', "_");
                let found = Self::ALL.iter().find(|it| it.name().eq_ignore_ascii_case(&name));
                found.copied().ok_or_else(|| {
                    InvalidValue::new($what, text, format!("one of {}", [$($text),+].join(", ")))
                })
            }
        }
    };
}

named! {
    /// The language of a schema.
    SchemaFormat, "schema format":
    /// Apache Avro.
    #[default]
    Avro = "AVRO",
    /// JSON Schema.
    Json = "JSON",
    /// Protocol Buffers.
    Protobuf = "PROTOBUF",
}

named! {
    /// The compatibility level: what a new version of a subject must have in common with the
    /// earlier ones.
    Compatibility, "compatibility level":
    /// Nothing is checked.
    None = "NONE",
    /// The new version can read what the latest version wrote.
    #[default]
    Backward = "BACKWARD",
    /// The new version can read what any version wrote.
    BackwardTransitive = "BACKWARD_TRANSITIVE",
    /// The latest version can read what the new version writes.
    Forward = "FORWARD",
    /// Every version can read what the new version writes.
    ForwardTransitive = "FORWARD_TRANSITIVE",
    /// Both `BACKWARD` and `FORWARD`.
    Full = "FULL",
    /// Both `BACKWARD_TRANSITIVE` and `FORWARD_TRANSITIVE`.
    FullTransitive = "FULL_TRANSITIVE",
}

impl Compatibility {
    /// Whether the new version must be able to read old values.
    #[must_use]
    pub const fn is_backward(self) -> bool {
        matches!(
            self,
            Self::Backward | Self::BackwardTransitive | Self::Full | Self::FullTransitive
        )
    }

    /// Whether old versions must be able to read new values.
    #[must_use]
    pub const fn is_forward(self) -> bool {
        matches!(self, Self::Forward | Self::ForwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// Whether all versions are compared, and not only the latest.
    #[must_use]
    pub const fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }

    /// Whether this level makes all the checks of `other`.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        (self.is_backward() || !other.is_backward())
            && (self.is_forward() || !other.is_forward())
            && (self.is_transitive() || !other.is_transitive())
    }
}

named! {
    /// How two JSON Schemas are compared. It has no effect on the other formats.
    CompatibilityPolicy, "compatibility policy":
    /// Every value that the writer's schema allows must be valid in the reader's schema.
    #[default]
    Strict = "STRICT",
    /// Optional properties may also be added and removed.
    Lenient = "LENIENT",
}

named! {
    /// Which changes of a subject are allowed.
    SchemaMode, "mode":
    /// Versions are registered with ids that the registry assigns.
    #[default]
    ReadWrite = "READWRITE",
    /// No version is registered or deleted.
    ReadOnly = "READONLY",
    /// Versions are registered with the ids that the caller gives, without a compatibility check.
    Import = "IMPORT",
}

/// The settings that one subject, or the registry as a whole, sets explicitly. For `None`, a
/// subject inherits the registry's value, and the registry uses the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaSettings {
    /// Default: `BACKWARD`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<Compatibility>,
    /// Default: `STRICT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<CompatibilityPolicy>,
    /// Default: `READWRITE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<SchemaMode>,
    /// Whether services register the schemas of their typed events, or only look them up. Default:
    /// they register them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_register: Option<bool>,
}

named! {
    /// The name of a field of [`SchemaSettings`].
    SchemaSettingKey, "registry setting":
    /// [`SchemaSettings::compatibility`].
    #[default]
    Compatibility = "COMPATIBILITY",
    /// [`SchemaSettings::policy`].
    Policy = "POLICY",
    /// [`SchemaSettings::mode`].
    Mode = "MODE",
    /// [`SchemaSettings::auto_register`].
    AutoRegister = "AUTO_REGISTER",
}

/// The settings that apply to a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EffectiveSettings {
    /// The compatibility level.
    pub compatibility: Compatibility,
    /// How JSON Schemas are compared.
    pub policy: CompatibilityPolicy,
    /// Which changes are allowed.
    pub mode: SchemaMode,
    /// Whether services register the schemas of their typed events.
    pub auto_register: bool,
}

impl SchemaSettings {
    /// Whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These settings, with the values of `fallback` where they have none.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            compatibility: self.compatibility.or(fallback.compatibility),
            policy: self.policy.or(fallback.policy),
            mode: self.mode.or(fallback.mode),
            auto_register: self.auto_register.or(fallback.auto_register),
        }
    }

    /// These settings without the values of `keys`.
    #[must_use]
    pub fn without(mut self, keys: &[SchemaSettingKey]) -> Self {
        for key in keys {
            match key {
                SchemaSettingKey::Compatibility => self.compatibility = None,
                SchemaSettingKey::Policy => self.policy = None,
                SchemaSettingKey::Mode => self.mode = None,
                SchemaSettingKey::AutoRegister => self.auto_register = None,
            }
        }
        self
    }

    /// These settings, with the defaults where they have no value.
    #[must_use]
    pub fn or_defaults(self) -> EffectiveSettings {
        EffectiveSettings {
            compatibility: self.compatibility.unwrap_or_default(),
            policy: self.policy.unwrap_or_default(),
            mode: self.mode.unwrap_or_default(),
            auto_register: self.auto_register.unwrap_or(true),
        }
    }
}

/// Selects a version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionAt {
    /// The version with the highest number.
    Latest,
    /// The version with this number, from 1 to [`NUMBER_MAX`].
    Number(u32),
}

impl fmt::Display for VersionAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => fmt::Display::fmt(number, f),
        }
    }
}

/// Accepts a number, `latest`, or `-1`, which means `latest` in Confluent's API.
impl FromStr for VersionAt {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        if text.eq_ignore_ascii_case("latest") || text == "-1" {
            return Ok(Self::Latest);
        }
        match text.parse() {
            Ok(number @ 1..=NUMBER_MAX) => Ok(Self::Number(number)),
            _ => {
                Err(InvalidValue::new("version", text, format!("1 to {NUMBER_MAX}, or \"latest\"")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_is_rejected_if_it_is_empty_too_long_or_has_a_control_character_or_a_context() {
        for name in ["fees-value", "court/case.proto", "Gebühr", &"x".repeat(512)] {
            assert_eq!(Subject::new(name).unwrap().as_str(), name);
        }
        assert_eq!(Subject::new(""), Err(InvalidSubject::Length { actual: 0 }));
        assert_eq!(Subject::new(&"x".repeat(513)), Err(InvalidSubject::Length { actual: 513 }));
        assert!(matches!(Subject::new("a\nb"), Err(InvalidSubject::Control(_))));
        assert!(matches!(Subject::new(":.test:fees"), Err(InvalidSubject::Context(_))));
    }

    #[test]
    fn an_unknown_level_is_rejected_with_the_valid_ones() {
        assert_eq!("full-transitive".parse(), Ok(Compatibility::FullTransitive));
        let error = "BACKWARDS".parse::<Compatibility>().unwrap_err().to_string();
        assert!(error.contains("\"BACKWARDS\"") && error.contains("NONE, BACKWARD, "), "{error}");
    }

    #[test]
    fn a_version_is_a_positive_number_or_latest() {
        assert_eq!("7".parse(), Ok(VersionAt::Number(7)));
        assert_eq!("-1".parse(), Ok(VersionAt::Latest));
        for text in ["0", "-2", "2147483648", "", "first"] {
            assert!(text.parse::<VersionAt>().is_err(), "{text}");
        }
    }
}
