//! Topics whose older records are only in the archive.

mod audit;
mod bad_input;
mod crashes;
mod deletion;
mod erasure;
mod history;
mod moves;
mod owners;
mod readers;
mod reminders;
mod replicas;
mod reports;
mod restore;
pub(crate) mod rig;
mod small_disks;
mod stores;
