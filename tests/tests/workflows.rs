//! Streams, aggregates, rules and sagas.

mod labels;
mod streams;
