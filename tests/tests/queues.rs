//! Queues, delays and the outbox.

pub(crate) mod cluster;
mod commands;
mod crowds;
mod delays;
mod outbox;
mod publishers;
mod receiver;
mod verbs;
mod worker;
