use proptest::prelude::*;
use quipu_types::{Acks, limits};

use super::*;

/// Checks the exact text of every error, because users act on these messages.
#[test]
fn what_is_refused_is_refused_with_key_value_and_rule() {
    let cases: &[(&str, &str, &str)] = &[
        (
            "retention-tme",
            "7d",
            r#"there is no topic setting "retention-tme"; did you mean "retention-time"?"#,
        ),
        (
            "Retention-Time",
            "7d",
            r#"there is no topic setting "Retention-Time"; did you mean "retention-time"?"#,
        ),
        (
            "retention.ms",
            "604800000",
            r#"there is no topic setting "retention.ms"; did you mean "retention-time"?"#,
        ),
        (
            "min.insync.replicas",
            "2",
            r#"there is no topic setting "min.insync.replicas"; did you mean "min-insync"?"#,
        ),
        (
            "max.message.bytes",
            "1",
            r#"there is no topic setting "max.message.bytes"; did you mean "max-batch-bytes"?"#,
        ),
        (
            "segment_bytes",
            "1GiB",
            r#"there is no topic setting "segment_bytes"; did you mean "segment-bytes"?"#,
        ),
        ("min-ack", "quorum", r#"there is no topic setting "min-ack"; did you mean "min-acks"?"#),
        (
            "colour",
            "blue",
            r#"there is no topic setting "colour": the settings are min-insync, min-acks, max-batch-bytes, timestamp-type, retention-time, retention-bytes, segment-bytes, segment-time, cleanup-policy, tombstone-retention, compaction-lag-min, compaction-lag-max, schema-validation, schema-subject, event-types, timestamp-ahead-max, streams, compression, retention-waits, delay-max, archive, local-retention-time, local-retention-bytes"#,
        ),
        (
            "",
            "1",
            r#"there is no topic setting "": the settings are min-insync, min-acks, max-batch-bytes, timestamp-type, retention-time, retention-bytes, segment-bytes, segment-time, cleanup-policy, tombstone-retention, compaction-lag-min, compaction-lag-max, schema-validation, schema-subject, event-types, timestamp-ahead-max, streams, compression, retention-waits, delay-max, archive, local-retention-time, local-retention-bytes"#,
        ),
        ("min-insync", "0", r#"min-insync = "0": expected a number of replicas, 1 to 7"#),
        ("min-insync", "8", r#"min-insync = "8": expected a number of replicas, 1 to 7"#),
        ("min-insync", "two", r#"min-insync = "two": expected a number of replicas, 1 to 7"#),
        ("min-insync", "-1", r#"min-insync = "-1": expected a number of replicas, 1 to 7"#),
        ("min-insync", "", r#"min-insync = "": expected a number of replicas, 1 to 7"#),
        ("min-acks", "all", r#"min-acks = "all": expected none, leader or quorum"#),
        ("min-acks", "Quorum", r#"min-acks = "Quorum": expected none, leader or quorum"#),
        ("min-acks", "1", r#"min-acks = "1": expected none, leader or quorum"#),
        ("max-batch-bytes", "1023B", r#"max-batch-bytes = "1023B": expected 1KiB to 8MiB"#),
        ("max-batch-bytes", "9MiB", r#"max-batch-bytes = "9MiB": expected 1KiB to 8MiB"#),
        ("max-batch-bytes", "0", r#"max-batch-bytes = "0": expected 1KiB to 8MiB"#),
        (
            "max-batch-bytes",
            "1.5MiB",
            r#"max-batch-bytes = "1.5MiB": expected a size such as 512KiB, 64MiB or 1GiB"#,
        ),
        (
            "max-batch-bytes",
            "-1",
            r#"max-batch-bytes = "-1": expected a size such as 512KiB, 64MiB or 1GiB"#,
        ),
        (
            "max-batch-bytes",
            "unlimited",
            r#"max-batch-bytes = "unlimited": expected a size such as 512KiB, 64MiB or 1GiB"#,
        ),
        (
            "timestamp-type",
            "CreateTime",
            r#"timestamp-type = "CreateTime": expected create or log-append"#,
        ),
        (
            "timestamp-type",
            "logappend",
            r#"timestamp-type = "logappend": expected create or log-append"#,
        ),
        ("retention-time", "59s", r#"retention-time = "59s": expected 1m to 36500d, or unlimited"#),
        (
            "retention-time",
            "36501d",
            r#"retention-time = "36501d": expected 1m to 36500d, or unlimited"#,
        ),
        (
            "retention-time",
            "604800000",
            r#"retention-time = "604800000": expected a duration such as 7d, 24h, 1h30m or 30s, or unlimited"#,
        ),
        (
            "retention-time",
            "-1",
            r#"retention-time = "-1": expected a duration such as 7d, 24h, 1h30m or 30s, or unlimited"#,
        ),
        (
            "retention-time",
            "1 month",
            r#"retention-time = "1 month": expected a duration such as 7d, 24h, 1h30m or 30s, or unlimited"#,
        ),
        (
            "retention-time",
            "forever",
            r#"retention-time = "forever": expected a duration such as 7d, 24h, 1h30m or 30s, or unlimited"#,
        ),
        (
            "retention-bytes",
            "1023KiB",
            r#"retention-bytes = "1023KiB": expected 1MiB or more, or unlimited"#,
        ),
        (
            "retention-bytes",
            "-1",
            r#"retention-bytes = "-1": expected a size such as 512KiB, 64MiB or 1GiB, or unlimited"#,
        ),
        (
            "retention-bytes",
            "99999999999TiB",
            r#"retention-bytes = "99999999999TiB": expected a size such as 512KiB, 64MiB or 1GiB, or unlimited"#,
        ),
        ("segment-bytes", "1023KiB", r#"segment-bytes = "1023KiB": expected 1MiB to 1GiB"#),
        ("segment-bytes", "2GiB", r#"segment-bytes = "2GiB": expected 1MiB to 1GiB"#),
        (
            "segment-bytes",
            "big",
            r#"segment-bytes = "big": expected a size such as 512KiB, 64MiB or 1GiB"#,
        ),
        ("segment-time", "9s", r#"segment-time = "9s": expected 10s to 365d"#),
        ("segment-time", "366d", r#"segment-time = "366d": expected 10s to 365d"#),
        (
            "segment-time",
            "unlimited",
            r#"segment-time = "unlimited": expected a duration such as 7d, 24h, 1h30m or 30s"#,
        ),
    ];
    for (key, value, sentence) in cases {
        let refused = Setting::parse(key, value).expect_err(sentence);
        assert_eq!(refused.to_string(), *sentence);
    }
}

#[test]
fn what_is_accepted_is_shown_as_it_would_be_written() {
    for (key, value, shown) in [
        ("min-insync", "3", "3"),
        ("min-acks", "leader", "leader"),
        ("max-batch-bytes", "1KiB", "1KiB"),
        ("max-batch-bytes", "8MiB", "8MiB"),
        ("max-batch-bytes", "1000000", "1000000B"),
        ("timestamp-type", "log-append", "log-append"),
        ("retention-time", "1m", "1m"),
        ("retention-time", "90d", "90d"),
        ("retention-time", "1h30m", "90m"),
        ("retention-time", "1.5h", "90m"),
        ("retention-time", "2 weeks", "14d"),
        ("retention-time", "unlimited", "unlimited"),
        ("retention-bytes", "1 GB", "1000000000B"),
        ("retention-bytes", "unlimited", "unlimited"),
        ("segment-bytes", "1GiB", "1GiB"),
        ("segment-time", "168h", "7d"),
        ("schema-validation", "full", "full"),
        ("schema-subject", " fees-value ", "fees-value"),
        ("schema-subject", "", ""),
        ("compression", "producer", "producer"),
        ("compression", "lz4", "lz4"),
        ("compression", "zstd", "zstd"),
        ("event-types", "CaseFiled, patient.created", "CaseFiled,patient.created"),
    ] {
        let setting = Setting::parse(key, value).expect(value);
        assert_eq!((setting.key().name(), setting.value().as_str()), (key, shown));
    }
}

#[test]
fn min_insync_is_between_the_majority_and_all_replicas() {
    for replication in 1..=limits::REPLICATION_MAX {
        for min_insync in 1..=limits::REPLICATION_MAX {
            let mut config = TopicConfig::for_replication(replication);
            config.set(&Setting::MinInsync(min_insync));
            let is_right = min_insync > replication / 2 && min_insync <= replication;
            assert_eq!(
                config.check(replication).is_ok(),
                is_right,
                "{min_insync} of {replication}"
            );
        }
    }
    let mut config = TopicConfig::for_replication(3);
    config.set(&Setting::MinInsync(1));
    assert_eq!(
        config.check(3).expect_err("below the majority").to_string(),
        "min-insync = \"1\": with replication 3 use 2 to 3: at least a majority of the \
         replicas, and at most all of them"
    );
}

#[test]
fn the_defaults_are_the_safe_ones() {
    let config = TopicConfig::default();
    assert_eq!(config.min_insync, 2);
    assert_eq!((config.retention_ms, config.retention_bytes), (None, None));
    assert_eq!(config.max_batch_bytes, limits::BATCH_BYTES_MAX_DEFAULT);
    assert_eq!(config.min_acks, Acks::None);
    assert!(config.entries(3).all(|entry| entry.is_default));
    for replication in 1..=limits::REPLICATION_MAX {
        assert_eq!(TopicConfig::for_replication(replication).check(replication), Ok(()));
    }
}

#[test]
fn entries_mark_the_non_default_settings() {
    let mut config = TopicConfig::for_replication(1);
    config.set(&Setting::parse("retention-time", "30d").expect("valid"));
    let changed: Vec<(&str, String)> = config
        .entries(1)
        .filter(|entry| !entry.is_default)
        .map(|entry| (entry.key, entry.value))
        .collect();
    assert_eq!(changed, [("retention-time", "30d".to_owned())]);
}

#[test]
fn every_key_is_found_by_its_name() {
    let documented = Vec::from_iter(KEYS.iter().map(|doc| ConfigKey::of(doc.name)));
    assert_eq!(documented, Vec::from_iter(ConfigKey::all().map(Some)));
}

#[test]
fn a_stored_config_may_lack_a_key_but_not_have_an_unknown_one() {
    let config: TopicConfig = serde_json::from_str(r#"{"min-insync":"3"}"#).expect("stored");
    assert_eq!(config, TopicConfig { min_insync: 3, ..TopicConfig::default() });
    let newer = serde_json::from_str::<TopicConfig>(r#"{"from-the-future":"1"}"#);
    assert!(newer.is_err(), "an unknown key must not be ignored");
}

#[test]
fn a_cleanup_policy_is_stored_in_one_order() {
    let mut config = TopicConfig::default();
    config.set(&Setting::parse("cleanup-policy", "delete,compact").expect("in any order"));
    let stored = serde_json::to_string(&config).expect("encode");
    assert!(stored.contains(r#""cleanup-policy":"compact,delete""#), "{stored}");
}

#[test]
fn the_settings_of_validation_are_bounded() {
    let (long, many) = ("a".repeat(513), "a,".repeat(2_048) + "a");
    for (key, value, rule) in [
        ("schema-validation", "true", "expected off, id or full"),
        ("schema-subject", long.as_str(), "use 1 to 512"),
        ("schema-subject", "a\nb", "control character"),
        ("event-types", "A,,B", "each a valid subject"),
        ("event-types", many.as_str(), "at most 4096 bytes in total"),
    ] {
        let refused = Setting::parse(key, value).expect_err(rule).to_string();
        assert!(refused.contains(rule), "{refused}");
    }
}

#[test]
fn compaction_lag_min_cannot_exceed_compaction_lag_max() {
    let mut config = TopicConfig::default();
    config.set(&Setting::parse("compaction-lag-min", "8d").expect("valid"));
    let refused = config.check(3).expect_err("more than compaction-lag-max").to_string();
    let expected = r#"compaction-lag-min = "8d": expected at most compaction-lag-max, which is 7d"#;
    assert_eq!(refused, expected);
}

fn any_setting() -> impl Strategy<Value = Setting> {
    prop_oneof![
        (1..=7_u8).prop_map(Setting::MinInsync),
        (0..1_000_000_000_000_u64).prop_map(Setting::RetentionWaits),
        prop::option::of(0..=Lifetime::DELAY_MS_MAX).prop_map(Setting::DelayMax),
        any::<bool>().prop_map(Setting::Archive),
        prop::option::of(0..3_u64).prop_map(Setting::LocalRetentionTime),
        prop::option::of(0..3_u64).prop_map(Setting::LocalRetentionBytes),
        prop::option::of(Just(Codec::Zstd)).prop_map(Setting::Compression),
        prop_oneof![Just(Acks::None), Just(Acks::Leader), Just(Acks::Quorum)]
            .prop_map(Setting::MinAcks),
        (1_024..=limits::BATCH_BYTES_MAX).prop_map(Setting::MaxBatchBytes),
        prop_oneof![Just(TimestampType::Create), Just(TimestampType::LogAppend)]
            .prop_map(Setting::TimestampType),
        prop::option::of(60_000..1_000_000_000_000_u64).prop_map(Setting::RetentionTime),
        prop::option::of((1_u64 << 20)..=u64::MAX).prop_map(Setting::RetentionBytes),
        ((1_u64 << 20)..=(1 << 30)).prop_map(Setting::SegmentBytes),
        (10_000..=365 * 86_400_000_u64).prop_map(Setting::SegmentTime),
        prop_oneof![Just(Cleanup::Delete), Just(Cleanup::Compact), Just(Cleanup::CompactAndDelete)]
            .prop_map(Setting::CleanupPolicy),
        (1_000..1_000_000_000_000_u64).prop_map(Setting::TombstoneRetention),
        (0..1_000_000_000_000_u64).prop_map(Setting::CompactionLagMin),
        (1_000..1_000_000_000_000_u64).prop_map(Setting::CompactionLagMax),
        prop_oneof![Just(Validation::Off), Just(Validation::Id), Just(Validation::Full)]
            .prop_map(Setting::SchemaValidation),
        prop::option::of("[a-z.-]{1,9}").prop_map(|it| Setting::SchemaSubject(it.map(Arc::from))),
        prop::option::of("[a-z]{1,9}(,[a-z]{1,9}){0,3}")
            .prop_map(|it| Setting::EventTypes(it.map(Arc::from))),
    ]
}

proptest! {
    #[test]
    fn settings_round_trip_through_their_text(setting in any_setting()) {
        prop_assert_eq!(Setting::parse(setting.key().name(), &setting.value()), Ok(setting));
    }

    #[test]
    fn configs_round_trip_through_their_stored_form(settings in prop::collection::vec(any_setting(), 0..9)) {
        let mut config = TopicConfig::default();
        settings.iter().for_each(|setting| config.set(setting));
        let stored = serde_json::to_string(&config).expect("encode");
        prop_assert_eq!(serde_json::from_str::<TopicConfig>(&stored).expect("decode"), config);
    }
}

#[test]
fn the_default_segment_size_is_capped_by_retention_bytes() {
    let in_effect = |settings: &[(&str, &str)]| {
        let mut config = TopicConfig::default();
        for (key, value) in settings {
            config.set(&Setting::parse(key, value).expect("valid"));
        }
        config.segment_bytes_in_effect()
    };
    assert_eq!(in_effect(&[]), 128 << 20);
    assert_eq!(in_effect(&[("retention-bytes", "50MiB")]), (50 << 20) / 4);
    assert_eq!(in_effect(&[("retention-bytes", "1MiB")]), 1 << 20);
    assert_eq!(in_effect(&[("retention-bytes", "10GiB")]), 128 << 20);
    assert_eq!(in_effect(&[("retention-bytes", "50MiB"), ("segment-bytes", "64MiB")]), 64 << 20);
}

#[test]
fn a_command_has_a_duration_only_in_its_printed_form() {
    let decode = |value: &str| {
        let written = serde_json::json!({ "key": "retention-time", "value": value });
        serde_json::from_value::<Setting>(written).ok()
    };
    assert_eq!(decode("90m"), Some(Setting::RetentionTime(Some(5_400_000))));
    assert_eq!(decode("unlimited"), Some(Setting::RetentionTime(None)));
    assert_eq!(decode("1.5h"), None);
}

#[test]
fn every_documented_choice_is_accepted() {
    let lists = Vec::from_iter(KEYS.iter().filter_map(|doc| Some((doc.name, doc.choices()?))));
    assert_eq!(lists.len(), 7);
    for (key, choices) in lists {
        for choice in choices {
            assert_eq!(Setting::parse(key, choice).unwrap().value(), choice);
        }
    }
}
