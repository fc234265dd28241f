//! The expressions of rules and flows. The first line is one, and the rest is the JSON of `it`.

use quipu_expression::Expression;
use serde_json::Value;

use crate::input::text;
use crate::{Seed, Verdict};

/// A result has at most 512 KiB, and JSON needs up to 6 bytes to escape one.
const JSON_BYTES_MAX: usize = 6 * (512 << 10);

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Some(text) = text(input) else { return Verdict::Refused };
    let (text, data) = text.split_once('\n').unwrap_or((text, ""));
    let Ok(expression) = Expression::parse(text) else { return Verdict::Refused };
    assert_eq!(expression.as_str(), text);
    let _ = expression.check_variables(&["it.a"]);

    let data: Value = serde_json::from_str(data).unwrap_or_default();
    let Ok(result) = expression.value(&[("it", &data)]) else { return Verdict::Refused };
    assert!(result.to_string().len() <= JSON_BYTES_MAX);
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-condition", include_bytes!("../../corpus/expression/ok-condition").to_vec()),
        ("ok-loop", include_bytes!("../../corpus/expression/ok-loop").to_vec()),
        ("ok-map", include_bytes!("../../corpus/expression/ok-map").to_vec()),
    ]
}
