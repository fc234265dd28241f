use super::*;

/// Sets one Kafka setting on a topic with three replicas, and returns the value that is reported.
fn effective(name: &str, value: &str) -> Result<String, String> {
    let mut config = TopicConfig::default();
    for (key, text) in settings([(name, Some(value))].into_iter(), 3)? {
        config.set(&Setting::parse(&key, &text).map_err(|error| error.to_string())?);
    }
    let explained: Vec<_> = ConfigKey::all().map(|key| (config.get(key), Origin::Topic)).collect();
    let entry = describe_topic(&explained).find(|entry| entry.name == name);
    Ok(entry.expect("every setting is reported").value)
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
        ("max.message.bytes", "1048588", "1048588"),
        ("max.compaction.lag.ms", LONG_MAX, "3153600000000"),
        ("message.timestamp.type", "LogAppendTime", "LogAppendTime"),
        ("min.insync.replicas", "1", "2"),
        ("min.insync.replicas", "3", "3"),
        ("compression.type", "zstd", "producer"),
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
    let config = TopicConfig::default();
    let explained: Vec<_> =
        ConfigKey::all().map(|key| (config.get(key), Origin::Default)).collect();
    let entries: Vec<Entry> = describe_topic(&explained).collect();
    assert_eq!(entries.len(), TOPIC_SETTINGS.len());
    for Entry { name, value, .. } in entries {
        assert_eq!(effective(name, &value), Ok(value), "{name}");
    }
}

#[test]
fn an_invalid_setting_is_rejected_with_its_kafka_name_and_the_rule() {
    for (name, value, expected) in [
        ("retention.ms", "7d", r#"retention.ms = "7d": write a whole number"#),
        ("retention.ms", "-2", r#"retention.ms = "-2": write 0 or more"#),
        ("segment.ms", "-1", r#"segment.ms = "-1": write 0 or more"#),
        ("min.insync.replicas", "0", r#"min.insync.replicas = "0": write 1 or more"#),
        (
            "cleanup.policy",
            "none",
            r#"cleanup.policy = "none": write delete, compact, both or nothing"#,
        ),
        (
            "remote.storage.enable",
            "true",
            r#"remote.storage.enable = "true": only false is supported"#,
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
