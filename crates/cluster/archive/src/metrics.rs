//! All metrics of this crate.

use metrics::{Unit, describe_gauge, gauge};

const BYTES: &str = "quipu_archive_bytes";
const PENDING_BYTES: &str = "quipu_archive_pending_bytes";
const RELEASABLE_BYTES: &str = "quipu_archive_releasable_bytes";
const PROBLEM: &str = "quipu_archive_problem";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_gauge!(BYTES, Unit::Bytes, "Archived bytes of the partitions that this node leads.");
    describe_gauge!(
        PENDING_BYTES,
        Unit::Bytes,
        "Bytes that are not uploaded yet, of the archived partitions that this node leads."
    );
    describe_gauge!(
        RELEASABLE_BYTES,
        Unit::Bytes,
        "Archived bytes on this node's disk, which it deletes when it needs the space. 0 while the \
         archive is stalled."
    );
    describe_gauge!(
        PROBLEM,
        Unit::Count,
        "1 while this node reports a problem with the archive, by `kind` (stalled, damaged, \
         conflict)."
    );
}

#[derive(Default)]
pub(crate) struct Gauges {
    pub(crate) bytes: u64,
    pub(crate) pending_bytes: u64,
    pub(crate) releasable_bytes: u64,
    pub(crate) is_stalled: bool,
    pub(crate) is_damaged: bool,
    pub(crate) has_conflict: bool,
}

impl Gauges {
    pub(crate) fn set(&self) {
        gauge!(BYTES).set(self.bytes as f64);
        gauge!(PENDING_BYTES).set(self.pending_bytes as f64);
        gauge!(RELEASABLE_BYTES).set(self.releasable_bytes as f64);
        gauge!(PROBLEM, "kind" => "stalled").set(f64::from(self.is_stalled));
        gauge!(PROBLEM, "kind" => "damaged").set(f64::from(self.is_damaged));
        gauge!(PROBLEM, "kind" => "conflict").set(f64::from(self.has_conflict));
    }
}
