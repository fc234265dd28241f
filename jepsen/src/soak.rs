//! What a soak run adds to other runs: periodic backups, and a check that the nodes' memory, open
//! files and disk use level off.

mod backups;
mod trend;
mod usage;

pub(crate) use backups::Backups;
pub(crate) use trend::restarts_end;
pub(crate) use usage::Usage;
