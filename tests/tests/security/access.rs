//! Logins and access rules.

mod accept;
pub(crate) mod commands;
mod components;
pub(crate) mod consumers;
mod dead_letters;
mod first_use;
mod floods;
pub(crate) mod kafka;
mod logins;
mod races;
mod restarts;
mod rules;
mod schemas;
mod scram;
mod stopping;
pub(crate) mod streams;
mod summary;
mod tickets;
mod timed;
mod walk;
mod widening;

use super::{EVENT, PROMPT, Site, connection, now_ms, requests, role, texts, token_id, user};
