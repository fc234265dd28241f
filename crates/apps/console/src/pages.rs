//! The pages that only read.

pub(crate) mod access;
mod archive;
pub(crate) mod audit;
pub(crate) mod dead_letters;
pub(crate) mod download;
pub(crate) mod findings;
pub(crate) mod flows;
pub(crate) mod gaps;
pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod instance;
pub(crate) mod map;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod queues;
pub(crate) mod record;
pub(crate) mod records;
pub(crate) mod schedules;
pub(crate) mod schemas;
pub(crate) mod search;
pub(crate) mod stores;
pub(crate) mod topic;
pub(crate) mod topics;
pub(crate) mod trace;
pub(crate) mod transactions;
pub(crate) mod volume;
