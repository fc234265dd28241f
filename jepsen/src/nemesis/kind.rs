//! The catalogue of faults and their names.

mod fault;

use std::fmt;

/// What a fault requires from the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Only processes.
    Nothing,
    /// A network and a disk per node.
    Lab,
    /// A network and a disk per node, and iptables.
    Iptables,
    /// Services that run alongside the load.
    Services,
    /// Services, some of them on a separate simulated machine.
    Remote,
    /// Wall clocks that can be skewed.
    Clocks,
    /// A network per node, and a disk that can lose writes and return errors.
    Layers,
    /// Nodes that use TLS.
    Tls,
    /// Flushes that can be delayed without blocking other file operations.
    Flushes,
    /// Archived topics.
    Archive,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A random node is killed, and restarted when the fault is healed.
    KillOne,
    /// The node that leads the most partitions is killed.
    KillLeader,
    /// All nodes are killed simultaneously.
    KillAll,
    /// A random node is paused.
    PauseOne,
    /// The node that leads the most partitions is paused.
    PauseLeader,
    /// A random node is cut off from the others.
    IsolateOne,
    /// The node that leads the most partitions is cut off from the others. Clients can still reach
    /// it.
    IsolateLeader,
    /// The network is split into a minority and a majority.
    Halves,
    /// Two sides cannot reach each other, but both can reach one node between them. Each side has
    /// one node, or two in a cluster of five.
    Bridge,
    /// Every node can reach a majority, but no two nodes reach the same majority. Requires five
    /// nodes.
    Ring,
    /// The node that leads the most partitions can send to the other nodes but receives nothing
    /// from them.
    Deaf,
    /// The node that leads the most partitions receives from the other nodes but cannot send to
    /// them.
    Mute,
    /// Responses from the node that leads the most partitions do not reach the clients.
    Clients,
    /// A fifth of a node's incoming packets are lost.
    Loss,
    /// A node's network link is slow.
    Slow,
    /// A node's disk is full.
    DiskFull,
    /// A node loses power.
    PowerOne,
    /// All nodes lose power simultaneously.
    PowerAll,
    /// A node can open no more files.
    Files,
    /// Nodes are restarted one after the other.
    Rolling,
    /// Packets between nodes are delayed.
    Delay,
    /// Packets between nodes are reordered.
    Reorder,
    /// Packets between nodes arrive twice.
    Duplicate,
    /// Packets from the node that leads the most partitions to the other nodes have flipped bits.
    Corrupt,
    /// The wall clock jumps on the node that leads the most partitions.
    ClockOne,
    /// All wall clocks jump.
    ClockAll,
    /// The wall clock jumps back and forth on the node that leads the most partitions.
    ClockStrobe,
    /// Flushes fail on a node's disk.
    FsyncError,
    /// Writes fail on a node's disk.
    WriteError,
    /// Reads fail on a node's disk.
    ReadError,
    /// A node's disk is slow.
    SlowDisk,
    /// A node is killed, and its unflushed writes are lost.
    LostWrites,
    /// All nodes are killed, and their unflushed writes are lost.
    LostWritesAll,
    /// A node is killed, and some of its unflushed writes are lost.
    TornWrites,
    /// All nodes are killed, and some of their unflushed writes are lost.
    TornWritesAll,
    /// A node cannot allocate more memory.
    Memory,
    /// A file of a node's journal is damaged.
    RotJournal,
    /// A segment of a node is damaged.
    RotSegment,
    /// An index of a node is damaged.
    RotIndex,
    /// A table of a node is damaged.
    RotTable,
    /// A node starts on an empty disk.
    Wiped,
    /// Two nodes start on each other's disks.
    Swapped,
    /// Nodes are paused before and after another node loses power.
    PartKill,
    /// A node is drained of its leaderships for a while.
    Drain,
    /// The replicas of a shard move to other nodes.
    MoveShard,
    /// A partition moves to another shard.
    MovePartition,
    /// Nodes start with wrong wall clocks.
    ClockAtStart,
    /// A copy of a node's directory is started alongside the node.
    Copied,
    /// A node restarts from an earlier state of its disk.
    Restored,
    /// All nodes return to an earlier state of their disks, while producers keep running.
    RestoredAll,
    /// All nodes change their peer addresses simultaneously.
    NewAddresses,
    /// Connections that send nothing or garbage, on every port of a node.
    Flood,
    /// Messages from nodes that do not exist, on every peer port.
    Intruders,
    /// A node is restarted a dozen times and runs only briefly each time.
    Restarts,
    /// Clients do not read their responses.
    Unread,
    /// Client processes are paused.
    Asleep,
    /// Packets of clients are dropped.
    Vanished,
    /// Certificates are renewed, sometimes by a new CA.
    Rotate,
    /// A round trip between any two nodes takes 80 ms, with jitter.
    LongLinks,
    /// As [`Self::LongLinks`], and each node sends 12 Mbit/s at most, which bursts saturate.
    NarrowLinks,
    /// Every flush on every node takes 3 s.
    SlowFlushes,
    /// The archive's bucket rejects all requests.
    BucketDown,
    /// The bucket does not respond.
    BucketHung,
    /// A request to the bucket takes up to 3 s.
    BucketSlow,
    /// The bucket reports errors for writes and deletions that take effect.
    BucketFalseErrors,
}

/// All faults, each with its name, family and requirements.
const ALL: [(Kind, &str, &str, Needs); 65] = [
    (Kind::KillOne, "kill-one", "kill", Needs::Nothing),
    (Kind::KillLeader, "kill-leader", "kill", Needs::Nothing),
    (Kind::KillAll, "kill-all", "kill", Needs::Nothing),
    (Kind::PauseOne, "pause-one", "pause", Needs::Nothing),
    (Kind::PauseLeader, "pause-leader", "pause", Needs::Nothing),
    (Kind::IsolateOne, "isolate-one", "partition", Needs::Lab),
    (Kind::IsolateLeader, "isolate-leader", "partition", Needs::Lab),
    (Kind::Halves, "halves", "partition", Needs::Lab),
    (Kind::Bridge, "bridge", "partition", Needs::Lab),
    (Kind::Ring, "ring", "partition", Needs::Lab),
    (Kind::Deaf, "deaf", "partition", Needs::Lab),
    (Kind::Mute, "mute", "partition", Needs::Lab),
    (Kind::Clients, "clients", "partition", Needs::Lab),
    (Kind::Loss, "loss", "net", Needs::Iptables),
    (Kind::Slow, "slow", "net", Needs::Lab),
    (Kind::DiskFull, "disk-full", "disk", Needs::Lab),
    (Kind::PowerOne, "power-one", "power", Needs::Lab),
    (Kind::PowerAll, "power-all", "power", Needs::Lab),
    (Kind::Files, "files", "limits", Needs::Nothing),
    (Kind::Rolling, "rolling", "restart", Needs::Nothing),
    (Kind::Delay, "delay", "packets", Needs::Iptables),
    (Kind::Reorder, "reorder", "packets", Needs::Iptables),
    (Kind::Duplicate, "duplicate", "packets", Needs::Iptables),
    (Kind::Corrupt, "corrupt", "packets", Needs::Iptables),
    (Kind::ClockOne, "clock-one", "clock", Needs::Clocks),
    (Kind::ClockAll, "clock-all", "clock", Needs::Clocks),
    (Kind::ClockStrobe, "clock-strobe", "clock", Needs::Clocks),
    (Kind::FsyncError, "fsync-error", "disk-error", Needs::Layers),
    (Kind::WriteError, "write-error", "disk-error", Needs::Layers),
    (Kind::ReadError, "read-error", "disk-error", Needs::Layers),
    (Kind::SlowDisk, "slow-disk", "disk-error", Needs::Layers),
    (Kind::LostWrites, "lost-writes", "lost", Needs::Layers),
    (Kind::LostWritesAll, "lost-writes-all", "lost", Needs::Layers),
    (Kind::TornWrites, "torn-writes", "lost", Needs::Layers),
    (Kind::TornWritesAll, "torn-writes-all", "lost", Needs::Layers),
    (Kind::Memory, "memory", "limits", Needs::Nothing),
    (Kind::RotJournal, "rot-journal", "rot", Needs::Nothing),
    (Kind::RotSegment, "rot-segment", "rot", Needs::Nothing),
    (Kind::RotIndex, "rot-index", "rot", Needs::Nothing),
    (Kind::RotTable, "rot-table", "rot", Needs::Nothing),
    (Kind::Wiped, "wiped", "identity", Needs::Nothing),
    (Kind::Swapped, "swapped", "identity", Needs::Nothing),
    (Kind::Drain, "drain", "membership", Needs::Nothing),
    (Kind::MoveShard, "move-shard", "membership", Needs::Nothing),
    (Kind::MovePartition, "move-partition", "membership", Needs::Nothing),
    (Kind::PartKill, "part-kill", "mix", Needs::Lab),
    (Kind::ClockAtStart, "clock-at-start", "clock", Needs::Clocks),
    (Kind::Copied, "copied", "identity", Needs::Nothing),
    (Kind::Restored, "restored", "identity", Needs::Lab),
    (Kind::RestoredAll, "restored-all", "identity", Needs::Nothing),
    (Kind::NewAddresses, "new-addresses", "addresses", Needs::Nothing),
    (Kind::Flood, "flood", "ports", Needs::Nothing),
    (Kind::Intruders, "intruders", "ports", Needs::Nothing),
    (Kind::Restarts, "restarts", "restart", Needs::Nothing),
    (Kind::Unread, "unread", "idle-clients", Needs::Nothing),
    (Kind::Asleep, "asleep", "idle-clients", Needs::Services),
    (Kind::Vanished, "vanished", "idle-clients", Needs::Remote),
    (Kind::Rotate, "rotate", "certificates", Needs::Tls),
    (Kind::LongLinks, "long-links", "slowness", Needs::Iptables),
    (Kind::NarrowLinks, "narrow-links", "slowness", Needs::Iptables),
    (Kind::SlowFlushes, "slow-flushes", "slowness", Needs::Flushes),
    (Kind::BucketDown, "bucket-down", "bucket", Needs::Archive),
    (Kind::BucketHung, "bucket-hung", "bucket", Needs::Archive),
    (Kind::BucketSlow, "bucket-slow", "bucket", Needs::Archive),
    (Kind::BucketFalseErrors, "bucket-false-errors", "bucket", Needs::Archive),
];

/// The error for a name that is neither a fault nor a family.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a fault: use all, a family ({families}) or one of {names}")]
pub struct UnknownFault {
    name: String,
    families: String,
    names: String,
}

impl Kind {
    /// All faults.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.iter().map(|(kind, ..)| *kind)
    }

    /// Parses a comma-separated list of fault names, family names or `all`, which excludes the
    /// family `slowness`.
    ///
    /// # Errors
    /// Returns the first unknown name.
    pub fn parse(list: &str) -> Result<Vec<Self>, UnknownFault> {
        let mut found = Vec::new();
        for name in list.split(',').map(str::trim) {
            let before = found.len();
            let is_meant = |kind: &Self| {
                (name == "all" && !kind.is_slowness())
                    || name == kind.name()
                    || name == kind.family()
            };
            let meant = Self::all().filter(is_meant);
            found.extend(meant);
            if found.len() == before {
                return Err(UnknownFault::new(name));
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// The name of the fault.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.entry().1
    }

    /// The name of the fault's family.
    #[must_use]
    pub fn family(self) -> &'static str {
        self.entry().2
    }

    /// What the fault requires from the machine.
    #[must_use]
    pub fn needs(self) -> Needs {
        self.entry().3
    }

    fn entry(self) -> &'static (Self, &'static str, &'static str, Needs) {
        ALL.iter().find(|(kind, ..)| *kind == self).expect("every kind is listed")
    }

    /// Whether the fault applies to a cluster of `nodes` nodes.
    #[must_use]
    pub fn fits(self, nodes: u64) -> bool {
        self != Self::Ring || nodes >= 5
    }

    /// Whether the fault can be used with TLS. A wrong clock makes certificates invalid, and the
    /// clients of `intruders` and `unread` use plain text, so they would be rejected immediately.
    #[must_use]
    pub fn fits_tls(self) -> bool {
        self.needs() != Needs::Clocks && !matches!(self, Self::Intruders | Self::Unread)
    }

    /// Whether the fault makes the whole cluster slow. Such faults need a run of their own, because
    /// the workloads use other timeouts in it, and no election may occur.
    #[must_use]
    pub fn is_slowness(self) -> bool {
        self.family() == "slowness"
    }

    /// Whether the fault affects the archive's bucket. Such faults have a schedule of their own.
    #[must_use]
    pub fn is_of_bucket(self) -> bool {
        self.needs() == Needs::Archive
    }

    /// Whether every node keeps its process and its replicas during the fault.
    #[must_use]
    pub fn keeps_processes(self) -> bool {
        let families = ["pause", "partition", "net", "packets", "certificates", "bucket"];
        families.contains(&self.family()) || matches!(self, Self::Asleep | Self::Vanished)
    }

    /// Whether the fault targets a leader.
    #[must_use]
    pub const fn is_for_leaders(self) -> bool {
        matches!(
            self,
            Self::KillLeader
                | Self::PauseLeader
                | Self::IsolateLeader
                | Self::ClockOne
                | Self::ClockStrobe
                | Self::Corrupt
                | Self::FsyncError
                | Self::WriteError
                | Self::ReadError
                | Self::SlowDisk
                | Self::LostWrites
                | Self::TornWrites
                | Self::Memory
                | Self::PartKill
        )
    }

    /// Whether the fault affects the whole cluster, so that no other fault may overlap with it.
    #[must_use]
    pub const fn is_for_all(self) -> bool {
        matches!(
            self,
            Self::KillAll
                | Self::PowerAll
                | Self::Rolling
                | Self::LostWritesAll
                | Self::TornWritesAll
                | Self::Wiped
                | Self::Swapped
                | Self::PartKill
                | Self::Copied
                | Self::Restored
                | Self::RestoredAll
                | Self::NewAddresses
                | Self::Flood
                | Self::Intruders
                | Self::Unread
        )
    }

    /// Whether the fault may cause a node to exit on its own.
    #[must_use]
    pub const fn may_end_nodes(self) -> bool {
        matches!(
            self,
            Self::DiskFull
                | Self::Files
                | Self::FsyncError
                | Self::WriteError
                | Self::ReadError
                | Self::Memory
                | Self::RotJournal
                | Self::RotSegment
                | Self::RotIndex
                | Self::RotTable
                | Self::Wiped
                | Self::Swapped
                | Self::Restored
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl UnknownFault {
    fn new(name: &str) -> Self {
        let mut families: Vec<&str> = Kind::all().map(Kind::family).collect();
        families.dedup();
        let names: Vec<&str> = Kind::all().map(Kind::name).collect();
        let (families, names) = (families.join(", "), names.join(", "));
        Self { name: name.to_owned(), families, names }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_families_and_all_are_understood() {
        let kill = [Kind::KillOne, Kind::KillLeader, Kind::KillAll];
        assert_eq!(Kind::parse("kill").unwrap(), kill);
        assert_eq!(
            Kind::parse("pause-one, kill").unwrap(),
            [&kill[..], &[Kind::PauseOne]].concat()
        );
        assert_eq!(Kind::parse("kill,kill-all").unwrap(), kill, "no fault is listed twice");
        assert_eq!(Kind::parse("all,slowness").unwrap().len(), ALL.len());
        assert!(!Kind::parse("all").unwrap().into_iter().any(Kind::is_slowness));
        assert!(Kind::parse("packets").unwrap().contains(&Kind::Corrupt));
        let error = Kind::parse("kill,fire").unwrap_err().to_string();
        assert!(
            error.starts_with("\"fire\" is not a fault") && error.contains("power-all"),
            "{error}"
        );
        assert!(Kind::parse("").is_err());
    }

    #[test]
    fn every_kind_is_listed_once_under_its_own_name() {
        let names: std::collections::BTreeSet<_> = Kind::all().map(Kind::name).collect();
        let kinds: std::collections::BTreeSet<_> = Kind::all().collect();
        assert_eq!((names.len(), kinds.len()), (ALL.len(), ALL.len()));
        let is_both = |kind: Kind| names.contains(kind.family()) && kind.family() != kind.name();
        assert!(!Kind::all().any(is_both), "a family has the name of a fault");
        assert!(!Kind::Ring.fits(3) && Kind::Ring.fits(5));
    }
}
