//! The schema registry and what builds on it.

mod commands;
mod gateway;
mod registry;
mod typed;
mod validation;
