//! The file that `quipu import` reads.

use quipu_cli::export::file::Reader;

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Ok(mut reader) = Reader::new(input) else { return Verdict::Refused };
    Verdict::when(std::iter::from_fn(|| reader.read().transpose()).all(|item| item.is_ok()))
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![("ok-export", include_bytes!("../../corpus/export_file/ok-export").to_vec())]
}
