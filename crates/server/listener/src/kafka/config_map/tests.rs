use super::*;

/// A topic with three replicas and one Kafka setting.
fn created(name: &str, value: &str) -> Result<TopicConfig, String> {
    let mut config = TopicConfig::default();
    for (key, text) in settings([(name, Some(value))].into_iter(), 3)? {
        config.set(&Setting::parse(&key, &text).unwrap());
    }
    Ok(config)
}

fn reported(stored: &TopicConfig, name: &str) -> Entry {
    let effective: Vec<_> = ConfigKey::all().map(|key| (stored.get(key), Origin::Topic)).collect();
    let mut entries = describe_topic(TopicFacts { replication: 3, stored, effective: &effective });
    entries.find(|entry| entry.name == name).expect("every setting is reported")
}

/// The value in effect, which is reported if the written text is not stored.
fn effective(name: &str, value: &str) -> Result<String, String> {
    let config = TopicConfig { kafka_texts: None, ..created(name, value)? };
    Ok(reported(&config, name).value)
}

#[test]
fn a_value_is_read_as_it_was_written_until_another_api_changes_it() {
    for (name, value) in [
        ("cleanup.policy", "delete,compact"),
        ("compression.type", "zstd"),
        ("local.retention.ms", "-2"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("min.insync.replicas", "1"),
        ("retention.ms", LONG_MAX),
    ] {
        let entry = reported(&created(name, value).unwrap(), name);
        assert_eq!((&*entry.value, entry.source), (value, Source::Topic), "{name}");
    }
    let mut config = created("retention.ms", "1").unwrap();
    assert_eq!(reported(&config, "retention.ms").note.unwrap(), "The value in effect is 60000.");
    config.retention_ms = Some(120_000);
    assert_eq!(reported(&config, "retention.ms").value, "120000");
}

#[test]
fn every_codec_is_read_back_but_only_lz4_and_zstd_take_effect() {
    for &codec in CODECS {
        let config = created("compression.type", codec).unwrap();
        let expected = if matches!(codec, "lz4" | "zstd") { codec } else { "producer" };
        assert_eq!(config.get(ConfigKey::Compression).value(), expected);
        let entry = reported(&config, "compression.type");
        assert_eq!((&*entry.value, entry.note.is_some()), (codec, codec != expected));
    }
}

#[test]
fn the_default_limit_of_a_batch_is_that_of_kafka() {
    assert_eq!(reported(&TopicConfig::default(), "max.message.bytes").value, "1048588");
}

#[test]
fn values_are_kept_or_raised_to_the_minimum() {
    for (name, value, expected) in [
        ("cleanup.policy", "compact", "compact"),
        ("cleanup.policy", "delete, compact", "compact,delete"),
        ("retention.ms", "604800001", "604800001"),
        ("retention.ms", "1000", "60000"),
        ("retention.ms", "-1", "-1"),
        ("retention.ms", LONG_MAX, "-1"),
        ("retention.bytes", "-1", "-1"),
        ("retention.bytes", "0", "1048576"),
        ("remote.storage.enable", "TRUE", "true"),
        ("local.retention.ms", "-2", "86400000"),
        ("local.retention.ms", "-1", "-1"),
        ("local.retention.ms", "0", "0"),
        ("local.retention.bytes", "-2", "-1"),
        ("local.retention.bytes", "0", "0"),
        ("max.message.bytes", "1048588", "1048588"),
        ("max.compaction.lag.ms", LONG_MAX, "3153600000000"),
        ("message.timestamp.type", "LogAppendTime", "LogAppendTime"),
        ("min.insync.replicas", "1", "2"),
        ("min.insync.replicas", "3", "3"),
        ("compression.type", "gzip", "producer"),
        ("unclean.leader.election.enable", "false", "false"),
    ] {
        assert_eq!(effective(name, value).as_deref(), Ok(expected), "{name} = {value}");
    }
}

#[test]
fn the_whole_range_that_kafka_accepts_is_accepted() {
    let int_max = i64::from(i32::MAX);
    // From `LogConfig` of Kafka 4.3.
    for (name, min, max) in [
        ("delete.retention.ms", 0, i64::MAX),
        ("max.compaction.lag.ms", 1, i64::MAX),
        ("max.message.bytes", 0, int_max),
        ("min.compaction.lag.ms", 0, i64::MAX),
        ("min.insync.replicas", 1, int_max),
        ("retention.bytes", i64::MIN, i64::MAX),
        ("retention.ms", -1, i64::MAX),
        ("segment.bytes", 1 << 20, int_max),
        ("segment.ms", 1, i64::MAX),
    ] {
        for value in [min, min + 1, max - 1, max] {
            effective(name, &value.to_string()).unwrap();
        }
    }
    settings([("internal.segment.bytes", Some("1024"))].into_iter(), 3).unwrap();
    for (name, value, expected) in [
        ("cleanup.policy", "", ""),
        ("cleanup.policy", "compact,compact", "compact"),
        ("max.message.bytes", "10485760", "8388608"),
        ("message.timestamp.after.max.ms", "86400000", "86400000"),
        ("min.insync.replicas", "4", "3"),
        ("retention.bytes", "-2", "-1"),
        ("retention.ms", "3153600000001", "-1"),
        ("segment.bytes", "2147483647", "1073741824"),
        ("unclean.leader.election.enable", "true", "false"),
    ] {
        assert_eq!(effective(name, value).as_deref(), Ok(expected), "{name} = {value}");
    }
}

#[test]
fn a_tool_can_write_back_every_value_that_it_has_read() {
    for (name, ..) in TOPIC_SETTINGS {
        let value = reported(&TopicConfig::default(), name).value;
        assert_eq!(effective(name, &value), Ok(value), "{name}");
    }
}

#[test]
fn a_limit_on_the_age_of_records_is_rejected_because_nothing_enforces_it() {
    for name in ["message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"] {
        let expected = format!(r#"{name} = "60000": only {LONG_MAX} is supported"#);
        assert_eq!(effective(name, "60000"), Err(expected));
    }
}

#[test]
fn an_invalid_setting_is_rejected_with_its_kafka_name_and_the_rule() {
    for (name, value, expected) in [
        ("retention.ms", "7d", r#"retention.ms = "7d": write a whole number"#),
        ("retention.ms", "-2", r#"retention.ms = "-2": write -1 or more"#),
        ("segment.ms", "-1", r#"segment.ms = "-1": write 1 or more"#),
        ("preallocate", "yes", r#"preallocate = "yes": write one of true, false"#),
        ("compression.lz4.level", "18", r#"compression.lz4.level = "18": write at most 17"#),
        ("min.insync.replicas", "0", r#"min.insync.replicas = "0": write 1 or more"#),
        (
            "cleanup.policy",
            "none",
            r#"cleanup.policy = "none": write delete, compact, both or nothing"#,
        ),
        (
            "remote.log.delete.on.disable",
            "true",
            r#"remote.log.delete.on.disable = "true": only false is supported"#,
        ),
        (
            "retension.ms",
            "1",
            r#"there is no topic setting "retension.ms"; did you mean "retention.ms"?"#,
        ),
        ("colour", "blue", r#"there is no topic setting "colour""#),
    ] {
        assert_eq!(effective(name, value), Err(expected.to_owned()));
    }
    let null = settings([("retention.ms", None)].into_iter(), 1);
    assert_eq!(null, Err("retention.ms has no value".to_owned()));
}
