//! Reads single settings as typed values, and checks their bounds.

use std::time::Duration;

use quipu_types::ByteCount;

use super::layers::{ConfigError, Layers, Resolved};
use super::setting::{Kind, find};

pub(super) struct Reader<'a> {
    pub(super) layers: &'a Layers,
}

impl Reader<'_> {
    pub(super) fn parse<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let Resolved { text, origin } = self.layers.get(key)?;
        parse(text).map_err(|reason| ConfigError::Value {
            origin: origin.clone(),
            key: key.to_owned(),
            value: text.clone(),
            reason,
        })
    }

    fn bounded(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<u64, String>,
    ) -> Result<u64, ConfigError> {
        let kind = find(key).expect("the key is in the table of settings").kind;
        let (Kind::Number { min, max }
        | Kind::Bytes { min, max }
        | Kind::Duration { min_ms: min, max_ms: max }) = kind
        else {
            unreachable!("{key} has no bounds");
        };

        self.parse(key, |text| {
            let value = parse(text)?;
            if !(min..=max).contains(&value) {
                return Err(format!("out of bounds; expected a {kind}"));
            }
            Ok(value)
        })
    }

    pub(super) fn number(&self, key: &'static str) -> Result<u64, ConfigError> {
        self.bounded(key, |text| text.trim().parse().map_err(|_| "not a whole number".to_owned()))
    }

    pub(super) fn count(&self, key: &'static str) -> Result<usize, ConfigError> {
        Ok(usize::try_from(self.number(key)?).expect("the setting's bounds were checked"))
    }

    pub(super) fn bytes(&self, key: &'static str) -> Result<u64, ConfigError> {
        self.bounded(key, |text| {
            text.parse::<ByteCount>().map(ByteCount::get).map_err(|error| error.to_string())
        })
    }

    pub(super) fn duration(&self, key: &'static str) -> Result<Duration, ConfigError> {
        self.bounded(key, parse_duration_ms).map(Duration::from_millis)
    }

    pub(super) fn boolean(&self, key: &'static str) -> Result<bool, ConfigError> {
        self.parse(key, |text| text.parse().map_err(|_| "expected true or false".to_owned()))
    }

    pub(super) fn text(&self, key: &'static str) -> Result<String, ConfigError> {
        Ok(self.layers.get(key)?.text.clone())
    }

    /// The value of a setting that is one of a list of words.
    pub(super) fn one_of(&self, key: &'static str) -> Result<&'static str, ConfigError> {
        let kind = find(key).expect("the key is in the table of settings").kind;
        let Kind::OneOf(words) = kind else { unreachable!("{key} is not a word") };
        self.parse(key, |text| {
            words
                .iter()
                .copied()
                .find(|word| *word == text)
                .ok_or_else(|| format!("expected one of {kind}"))
        })
    }
}

pub(super) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    quipu_types::parse_duration_ms(text)
        .ok_or_else(|| "not a duration, for example 150ms, 30s or 5m".to_owned())
}
