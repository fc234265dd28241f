//! Topics with `streams=on`.

use quipu_types::ErrorCode;

use super::queues::refusal;
use super::*;
use crate::names::NameChange;

const STORE: TopicId = TopicId::from_bytes([1; 16]);

fn store(name: &str, settings: &[(&str, &str)]) -> Command {
    let Command::CreateTopic { mut topic, rule, .. } = topic(name, 1, 0, None) else { panic!() };
    let settings = settings.iter().chain(&[("streams", "on")]);
    topic.config =
        settings.map(|(key, value)| Setting::parse(key, value).expect("valid")).collect();
    Command::CreateTopic { topic, rule, name_rule: None, down: BTreeSet::new() }
}

#[test]
fn no_policy_gives_a_store_a_retention() {
    let mut state = formed(1);
    let settings =
        vec![Setting::RetentionTime(Some(60_000)), Setting::RetentionBytes(Some(1 << 20))];
    let pattern = serde_json::from_str("\"*\"").expect("valid");
    set_policy(&mut state.image, Policy { pattern, settings }).expect("valid");
    let reset = vec![ConfigKey::RetentionTime, ConfigKey::TimestampType];
    let reset = Command::AlterTopic { name: name("cases"), set: Vec::new(), reset };
    for (command, time) in
        [(store("cases", &[("retention-time", "1h")]), Some(3_600_000)), (reset, None)]
    {
        run(&mut state, command).expect("valid");
        let topic = state.image.topic_by_id(&STORE).expect("created");
        let config = state.image.effective(topic);
        assert_eq!(
            (topic.partitions.len(), config.retention_ms, config.retention_bytes),
            (12, time, None)
        );
    }
}

#[test]
fn changes_that_would_break_streams_are_refused() {
    let mut state = formed(1);
    let invalid = [
        ("cleanup-policy", "compact"),
        ("min-acks", "leader"),
        ("timestamp-type", "create"),
        ("compression", "lz4"),
    ];
    for command in invalid.map(|it| store("cases", &[it])).into_iter().chain([store("a.dlq", &[])])
    {
        assert_eq!(refusal(&mut state, command), ErrorCode::InvalidConfig);
    }
    run(&mut state, store("cases", &[])).expect("create");
    run(&mut state, topic("plain", 2, 1, None)).expect("create");
    let changes = invalid.into_iter().chain([("streams", "off")]).map(|it| ("cases", it));
    for (name, setting) in changes.chain([("plain", ("streams", "on"))]) {
        assert_eq!(refusal(&mut state, alter(name, &[setting], &[])), ErrorCode::InvalidConfig);
    }
    let grow = Command::AddPartitions {
        topic: STORE,
        total: 13,
        rule: Rule::LeastLoaded,
        down: BTreeSet::new(),
    };
    assert_eq!(refusal(&mut state, grow), ErrorCode::InvalidPartitions);
    let alias = NameChange::SetAlias { name: name("all"), topics: vec![name("cases")] };
    assert_eq!(refusal(&mut state, Command::ChangeNames(alias)), ErrorCode::InvalidAlias);
}
