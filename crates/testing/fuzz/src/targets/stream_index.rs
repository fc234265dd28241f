//! Decodes the values of the index of streams.

use quipu_indexes::{Coverage, EventRow, Row};

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    Verdict::when(decodes::<Coverage>(input) || decodes::<EventRow>(input))
}

fn decodes<T: Row>(input: &[u8]) -> bool {
    T::decode(input).inspect(|row| assert_eq!(row.encode(), input)).is_some()
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-coverage", vec![1; 20]),
        ("ok-event", vec![1; 17]),
        ("ok-archived-coverage", vec![1; 28]),
        ("ok-first-event", vec![1; 41]),
    ]
}
