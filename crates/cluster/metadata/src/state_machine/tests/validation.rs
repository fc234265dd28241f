//! The topic settings of schema validation.

use super::*;

const FULL: &[(&str, &str)] = &[("schema-validation", "full")];

fn with_topics(level: FormatLevel) -> State {
    let mut state = formed(3);
    state.image.level = level;
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    run(&mut state, topic("fees.dlq", 2, 1, None)).expect("create");
    state
}

#[test]
fn the_settings_of_validation_need_the_format_level_of_schemas() {
    let (name, id) = (name("cases"), TopicId::from_bytes([3; 16]));
    let config = settings(&[("event-types", "CaseFiled")]);
    let topic = NewTopic { name, id, partitions: 1, replication: None, config, requested_by: None };
    for command in [
        Command::CreateTopic { topic, rule: RULE },
        alter("fees", FULL, &[]),
        alter("fees", &[], &[ConfigKey::SchemaSubject]),
    ] {
        let refused = run(&mut with_topics(FormatLevel::KAFKA), command.clone());
        assert!(matches!(refused, Err(Refusal::LevelRequired { .. })), "{refused:?}");
        run(&mut with_topics(FormatLevel::SCHEMAS), command).expect("the level suffices");
    }
}

#[test]
fn a_dead_letter_topic_cannot_be_validated() {
    let mut state = with_topics(FormatLevel::SCHEMAS);
    let refused = run(&mut state, alter("fees.dlq", FULL, &[])).expect_err("dead letters");
    assert!(refused.to_string().contains("a dead-letter topic"), "{refused}");
    run(&mut state, alter("fees.dlq", &[("schema-validation", "off")], &[])).expect("off");
}
