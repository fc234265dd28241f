//! Streams, aggregates, rules and sagas.

mod streams;
