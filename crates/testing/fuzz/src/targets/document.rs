//! The JSON form of a record, as the HTTP API accepts it.

use quipu_insight::document::Draft;

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    match Draft::parse(input) {
        Ok(draft) => assert!(draft.value.unwrap_or_default().len() < input.len()),
        Err(error) => return super::schema::refused(&error.to_string()),
    }
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![("ok-record", include_bytes!("../../corpus/document/ok-record").to_vec())]
}
