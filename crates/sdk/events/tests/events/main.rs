//! The tests of `quipu-events` through its public API. They share one binary, to link only once.

mod aggregates;
mod publishing;
mod schemas;
mod service;
mod signatures;
mod streams;
