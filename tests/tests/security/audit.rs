//! The audit log.

mod commands;
pub(crate) mod recording;
