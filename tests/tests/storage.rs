//! What a node keeps on its disk, under crashes, damage, full disks and wrong clocks.

pub(crate) mod bad_start;
mod compaction;
mod crash_points;
pub(crate) mod damage;
mod disk_guard;
mod durability;
mod full_disk;
mod gauges;
mod golden;
pub(crate) mod journal_files;
mod power_loss;
mod restarts;
mod restore;
mod retention;
mod wrong_clock;
