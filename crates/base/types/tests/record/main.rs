//! Tests the record batch against malformed input, golden files, its documentation and a second
//! codec.
#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test")]

mod bad_batches;
mod bad_records;
mod differential;
mod document;
mod golden;
mod properties;
mod sample;
