//! Converts health problems and warnings. No kind needs code of its own here.

use quipu_types::health::{NodeWarning, Problem, WarningKind};

use crate::v1;

impl From<Problem> for v1::HealthProblem {
    fn from(problem: Problem) -> Self {
        let json = serde_json::to_string(&problem).expect("every kind is a JSON object");
        Self { json, what: problem.what(), advice: problem.advice() }
    }
}

impl From<v1::HealthProblem> for Problem {
    fn from(problem: v1::HealthProblem) -> Self {
        let v1::HealthProblem { json, what, advice } = problem;
        serde_json::from_str(&json).unwrap_or(Self::Unknown { what, advice })
    }
}

impl From<NodeWarning> for v1::NodeWarning {
    fn from(warning: NodeWarning) -> Self {
        let NodeWarning { kind, problem, advice, is_accepted } = warning;
        Self { kind: kind.name().to_owned(), problem, advice, is_accepted }
    }
}

impl From<v1::NodeWarning> for NodeWarning {
    fn from(warning: v1::NodeWarning) -> Self {
        let v1::NodeWarning { kind, problem, advice, is_accepted } = warning;
        Self { kind: WarningKind::from_name(&kind), problem, advice, is_accepted }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt;

    use prost::Message;
    use serde::Deserialize;
    use serde::de::value::{MapDeserializer, StrDeserializer};

    use super::*;

    /// Paragraphs of two lines: a problem as it is sent, and its sentence.
    const EXAMPLES: &str = include_str!("../testdata/problems.txt");

    /// The names of all variants of an enum, which serde passes to the error for an unknown one.
    #[derive(Debug)]
    struct Variants(&'static [&'static str]);

    impl serde::de::Error for Variants {
        fn custom<T: fmt::Display>(message: T) -> Self {
            panic!("expected an unknown variant: {message}")
        }

        fn unknown_variant(_: &str, all: &'static [&'static str]) -> Self {
            Self(all)
        }
    }

    impl fmt::Display for Variants {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "{self:?}")
        }
    }

    impl std::error::Error for Variants {}

    #[test]
    fn every_kind_of_problem_crosses_the_wire_and_has_its_sentence() {
        let no_kind = MapDeserializer::new([("kind", "")].into_iter());
        let Variants(kinds) = Problem::deserialize(no_kind).unwrap_err();
        let mut untested: BTreeSet<&str> = kinds.iter().copied().collect();

        for example in EXAMPLES.trim_end().split("\n\n") {
            let (json, sentence) = example.split_once('\n').expect(example);
            let problem: Problem = serde_json::from_str(json).expect(json);
            assert_eq!(problem.to_string(), sentence);

            let sent = v1::HealthProblem::from(problem.clone()).encode_to_vec();
            let received = v1::HealthProblem::decode(sent.as_slice()).unwrap();
            assert_eq!(received.json, json);
            assert_eq!(Problem::from(received), problem);

            let fields: serde_json::Value = serde_json::from_str(json).unwrap();
            untested.remove(fields["kind"].as_str().unwrap());
        }

        assert!(untested.is_empty(), "add {untested:?} to testdata/problems.txt");
    }

    #[test]
    fn a_problem_that_cannot_be_decoded_keeps_the_sentence_of_its_node() {
        let problem = Problem::MappedUnreachable {
            address: "a:9192".to_owned(),
            reason: "refused".to_owned(),
        };
        let new_kind = r#"{"kind":"fan-failed","fan":2}"#;
        let new_cause = r#"{"kind":"peer-rejected","node":2,"cause":"new","reason":""}"#;
        let truncated = r#"{"kind":"no-sh"#;

        for json in [new_kind, new_cause, truncated, ""] {
            let sent = v1::HealthProblem { json: json.to_owned(), ..problem.clone().into() };
            assert_eq!(Problem::from(sent).to_string(), problem.to_string(), "{json}");
        }
    }

    #[test]
    fn a_field_that_a_newer_node_adds_is_ignored() {
        let json = r#"{"kind":"no-shards","since_ms":5}"#.to_owned();
        let sent = v1::HealthProblem { json, ..Default::default() };
        assert_eq!(Problem::from(sent), Problem::NoShards);
    }

    fn warning(kind: &str) -> v1::NodeWarning {
        v1::NodeWarning {
            kind: kind.to_owned(),
            problem: "a fan is slow".to_owned(),
            advice: "clean it".to_owned(),
            is_accepted: true,
        }
    }

    #[test]
    fn every_kind_of_warning_crosses_the_wire() {
        let Variants(kinds) = WarningKind::deserialize(StrDeserializer::new("")).unwrap_err();
        for kind in kinds {
            let received = NodeWarning::from(warning(kind));
            assert_eq!(v1::NodeWarning::from(received), warning(kind));
        }
    }

    #[test]
    fn a_warning_of_an_unknown_kind_keeps_its_sentences() {
        let received = NodeWarning::from(warning("fan"));
        assert_eq!(v1::NodeWarning::from(received), warning("unknown"));
    }
}
