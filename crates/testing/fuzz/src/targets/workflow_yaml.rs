//! Definitions of flows, and files of rules.

use quipu_workflow::Definition;
use quipu_workflow::rules::Rules;

use crate::input::text;
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Some(text) = text(input) else { return Verdict::Refused };
    Verdict::when(flow(text) | rules(text))
}

/// Checks that a valid definition is read back from its stored form.
fn flow(text: &str) -> bool {
    let Ok(definition) = Definition::parse(text) else { return false };
    assert!(!definition.outline().is_empty());
    let stored = serde_json::to_string(&definition).expect("a definition has a JSON form");
    assert_eq!(serde_json::from_str::<Definition>(&stored).ok(), Some(definition));
    true
}

fn rules(text: &str) -> bool {
    let Ok(rules) = Rules::parse(text) else { return false };
    let _ = rules.to_string();
    let _ = rules.check_topics(&["orders".to_owned()]);
    true
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-flow", include_bytes!("../../corpus/workflow_yaml/ok-flow").to_vec()),
        ("ok-flow-json", include_bytes!("../../corpus/workflow_yaml/ok-flow-json").to_vec()),
        ("ok-rules", include_bytes!("../../corpus/workflow_yaml/ok-rules").to_vec()),
    ]
}
