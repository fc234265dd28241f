//! The settings of a topic.

use std::collections::BTreeMap;

use quipu_proto::v1;
use quipu_types::queue::Lifetime;
use quipu_types::record::TimestampType;
use quipu_types::{ByteCount, ErrorCode, limits};

use crate::refusal::{Refusal, Result};

/// Every setting with its default on a cluster of three nodes.
const DEFAULTS: [(&str, &str); 23] = [
    ("min-insync", "2"),
    ("min-acks", "none"),
    ("max-batch-bytes", "1048588B"),
    ("timestamp-type", "create"),
    ("retention-time", "unlimited"),
    ("retention-bytes", "unlimited"),
    ("segment-bytes", "128MiB"),
    ("segment-time", "7d"),
    ("cleanup-policy", "delete"),
    ("tombstone-retention", "1d"),
    ("compaction-lag-min", "0ms"),
    ("compaction-lag-max", "7d"),
    ("schema-validation", "off"),
    ("schema-subject", ""),
    ("event-types", ""),
    ("timestamp-ahead-max", "1h"),
    ("streams", "off"),
    ("compression", "producer"),
    ("retention-waits", "7d"),
    ("delay-max", "auto"),
    ("archive", "off"),
    ("local-retention-time", "1d"),
    ("local-retention-bytes", "unlimited"),
];
/// The settings that a store gets unless the request has them.
const STORE_DEFAULTS: [(&str, &str); 4] = [
    ("min-acks", "quorum"),
    ("timestamp-type", "log-append"),
    ("retention-time", "unlimited"),
    ("retention-bytes", "unlimited"),
];

/// The settings that decide which batches a topic accepts, and the text of those that were set.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) min_acks: v1::Acks,
    pub(crate) batch_bytes_max: usize,
    pub(crate) timestamps: TimestampType,
    pub(crate) requires_keys: bool,
    pub(crate) is_store: bool,
    explicit_values: BTreeMap<String, String>,
}

impl Config {
    pub(crate) fn parse(mut settings: BTreeMap<String, String>) -> Result<Self> {
        if settings.get("streams").is_some_and(|it| it.trim() == "on") {
            for (key, value) in STORE_DEFAULTS {
                settings.entry(key.to_owned()).or_insert_with(|| value.to_owned());
            }
        }

        let mut config = Self {
            min_acks: v1::Acks::None,
            batch_bytes_max: limits::BATCH_BYTES_MAX_DEFAULT,
            timestamps: TimestampType::Create,
            requires_keys: false,
            is_store: false,
            explicit_values: BTreeMap::new(),
        };
        for (key, value) in settings {
            let canonical_value = config.set(&key, value.trim()).map_err(|rule| {
                Refusal::new(ErrorCode::InvalidConfig, format!("{key} = {value:?}: {rule}"))
            })?;
            config.explicit_values.insert(key, canonical_value);
        }

        if config.is_store && config.requires_keys {
            return Err(Refusal::new(ErrorCode::InvalidConfig, "a store cannot be compacted"));
        }
        if config.is_store
            && config.explicit_values.get("compression").is_some_and(|it| it != "producer")
        {
            return Err(Refusal::new(ErrorCode::InvalidConfig, "a store cannot be compressed"));
        }

        let is_archived = config.explicit_values.get("archive").is_some_and(|it| it == "on");
        if is_archived && config.requires_keys {
            let message = "a compacted topic cannot be archived";
            return Err(Refusal::new(ErrorCode::InvalidConfig, message));
        }
        Ok(config)
    }

    /// Returns the value as a node would show it, or the rule that it violates.
    fn set(&mut self, key: &str, value: &str) -> std::result::Result<String, String> {
        match (key, value.replace(' ', "").as_str()) {
            ("min-acks", "none") => self.min_acks = v1::Acks::None,
            ("min-acks", "leader") => self.min_acks = v1::Acks::Leader,
            ("min-acks", "quorum") => self.min_acks = v1::Acks::Quorum,
            ("min-acks", _) => return Err("expected none, leader or quorum".into()),
            ("timestamp-type", "create") => self.timestamps = TimestampType::Create,
            ("timestamp-type", "log-append") => self.timestamps = TimestampType::LogAppend,
            ("timestamp-type", _) => return Err("expected create or log-append".into()),
            ("cleanup-policy", "delete" | "none") => self.requires_keys = false,
            ("cleanup-policy", "compact" | "compact,delete" | "delete,compact") => {
                self.requires_keys = true;
            }
            ("cleanup-policy", _) => {
                return Err("expected delete, compact, compact,delete or none".into());
            }
            ("streams", "on" | "off") => self.is_store = value == "on",
            ("archive", "on" | "true") => return Ok("on".to_owned()),
            ("archive", "off" | "false") => return Ok("off".to_owned()),
            ("streams" | "archive", _) => return Err("expected on or off".into()),
            ("compression", "producer" | "lz4" | "zstd") => {}
            ("compression", _) => return Err("expected producer, lz4 or zstd".into()),
            ("max-batch-bytes", _) => {
                let size: ByteCount = value.parse().map_err(|error| format!("{error}"))?;
                self.batch_bytes_max = usize::try_from(size.get())
                    .ok()
                    .filter(|bytes| (1 << 10..=limits::BATCH_BYTES_MAX).contains(bytes))
                    .ok_or("expected 1KiB to 8MiB")?;
                return Ok(size.to_string());
            }
            _ if DEFAULTS.iter().any(|(known, _)| *known == key) => {}
            _ => {
                let keys = DEFAULTS.map(|(key, _)| key).join(", ");
                return Err(format!("there is no such topic setting; the settings are {keys}"));
            }
        }
        Ok(value.to_owned())
    }

    pub(crate) fn lifetime(&self) -> Lifetime {
        Lifetime::from_texts(|key| {
            let (_, default) = DEFAULTS.into_iter().find(|(known, _)| *known == key)?;
            Some(self.explicit_values.get(key).map_or(default, String::as_str))
        })
    }

    pub(crate) fn entries(&self) -> Vec<v1::ConfigEntry> {
        let entries = DEFAULTS.map(|(key, default)| v1::ConfigEntry {
            key: key.to_owned(),
            value: self.explicit_values.get(key).map_or(default, String::as_str).to_owned(),
            is_default: !self.explicit_values.contains_key(key),
            policy: None,
        });
        entries.into()
    }
}
