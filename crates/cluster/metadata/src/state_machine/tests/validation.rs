//! The topic settings of schema validation.

use super::*;

const FULL: &[(&str, &str)] = &[("schema-validation", "full")];

#[test]
fn a_dead_letter_topic_cannot_be_validated() {
    let mut state = formed(3);
    run(&mut state, topic("fees.dlq", 2, 1, None)).expect("create");
    let refused = run(&mut state, alter("fees.dlq", FULL, &[])).expect_err("dead letters");
    assert!(refused.to_string().contains("a dead-letter topic"), "{refused}");
    run(&mut state, alter("fees.dlq", &[("schema-validation", "off")], &[])).expect("off");
}
