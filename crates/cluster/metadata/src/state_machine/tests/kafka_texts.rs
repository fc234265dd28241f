//! The texts that Kafka clients wrote for a topic's settings.

use super::*;

#[test]
fn kafka_texts_are_merged_bounded_and_stored() {
    let change = |json: &str| alter("fees", &[("kafka-texts", json)], &[]);
    let long = |name: &str| change(&format!(r#"{{"{name}":"{}"}}"#, "x".repeat(5_000)));
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    run(&mut state, long("a")).expect("it fits");
    run(&mut state, long("b")).expect_err("together they are too long");
    run(&mut state, change(r#"{"b":"2"}"#)).expect("add");
    run(&mut state, change(r#"{"a":null,"c":""}"#)).expect("remove and add");

    let stored = crate::restore::saved_topic(state.image.topic(&name("fees")).expect("it exists"));
    let config = serde_json::from_str::<TopicRecord>(&stored).expect("it is valid").config;
    assert_eq!(["a", "b", "c"].map(|name| config.kafka_text(name)), [None, Some("2"), Some("")]);
}
