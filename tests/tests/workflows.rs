//! Streams, aggregates, rules and sagas.

mod labels;
mod sagas;
mod streams;
