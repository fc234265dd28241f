//! Topics whose older records are only in the archive.

mod readers;
mod reminders;
pub(crate) mod rig;
mod stores;
