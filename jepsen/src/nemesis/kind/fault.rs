//! Maps each kind of fault to its implementation.

use super::super::partition::Shape;
use super::super::rot::{Rot, Target};
use super::super::slowness::{Cause, Slowness};
use super::super::{
    Fault, asleep, clients, clock, clock_at_start, copied, disk_error, disk_full, duplicate, flood,
    intruders, kill, limits, loss, lost_writes, membership, memory, new_addresses, packets,
    part_kill, partition, pause, power, restarts, restored, restored_all, rolling, rotate, slow,
    slow_disk, swapped, unread, wiped,
};
use super::Kind;
use crate::cluster::{BucketFailure, Operation, Treatment};

impl Kind {
    /// Creates the fault without injecting it.
    pub(in crate::nemesis) fn fault(self) -> Box<dyn Fault> {
        match self {
            Self::KillOne => Box::new(kill::Kill::one()),
            Self::KillLeader => Box::new(kill::Kill::leader()),
            Self::KillAll => Box::new(kill::Kill::all()),
            Self::PauseOne => Box::new(pause::Pause::one()),
            Self::PauseLeader => Box::new(pause::Pause::leader()),
            Self::IsolateOne => Box::new(partition::Cut::of(Shape::One)),
            Self::IsolateLeader => Box::new(partition::Cut::of(Shape::Leader)),
            Self::Halves => Box::new(partition::Cut::of(Shape::Halves)),
            Self::Bridge => Box::new(partition::Cut::of(Shape::Bridge)),
            Self::Ring => Box::new(partition::Cut::of(Shape::Ring)),
            Self::Deaf => Box::new(partition::Cut::of(Shape::Deaf)),
            Self::Mute => Box::new(partition::Cut::of(Shape::Mute)),
            Self::Clients => Box::new(clients::Clients::default()),
            Self::Loss => Box::new(loss::Loss::default()),
            Self::Slow => Box::new(slow::Slow::default()),
            Self::DiskFull => Box::new(disk_full::DiskFull::default()),
            Self::PowerOne => Box::new(power::PowerLoss::one()),
            Self::PowerAll => Box::new(power::PowerLoss::all()),
            Self::Files => Box::new(limits::Files::default()),
            Self::Rolling => Box::new(rolling::Rolling),
            Self::Delay => Box::new(packets::Wire::of(Treatment::Delay)),
            Self::Reorder => Box::new(packets::Wire::of(Treatment::Reorder)),
            Self::Duplicate => Box::new(duplicate::Duplicate::default()),
            Self::Corrupt => Box::new(packets::Wire::of(Treatment::Spoil)),
            Self::ClockOne => Box::new(clock::Clocks::one()),
            Self::ClockAll => Box::new(clock::Clocks::all()),
            Self::ClockStrobe => Box::new(clock::Clocks::strobe()),
            Self::FsyncError => Box::new(disk_error::DiskError::of(Operation::Flush)),
            Self::WriteError => Box::new(disk_error::DiskError::of(Operation::Write)),
            Self::ReadError => Box::new(disk_error::DiskError::of(Operation::Read)),
            Self::SlowDisk => Box::new(slow_disk::SlowDisk::default()),
            Self::LostWrites => Box::new(lost_writes::LostWrites::whole(false)),
            Self::LostWritesAll => Box::new(lost_writes::LostWrites::whole(true)),
            Self::TornWrites => Box::new(lost_writes::LostWrites::torn(false)),
            Self::TornWritesAll => Box::new(lost_writes::LostWrites::torn(true)),
            Self::Memory => Box::new(memory::Memory::default()),
            Self::RotJournal => Box::new(Rot::of(Target::Journal)),
            Self::RotSegment => Box::new(Rot::of(Target::Segment)),
            Self::RotIndex => Box::new(Rot::of(Target::Index)),
            Self::RotTable => Box::new(Rot::of(Target::Table)),
            Self::Wiped => Box::new(wiped::Wiped::default()),
            Self::Swapped => Box::new(swapped::Swapped::default()),
            Self::Drain => Box::new(membership::Drain::default()),
            Self::MoveShard => Box::new(membership::MoveShard),
            Self::MovePartition => Box::new(membership::MovePartition),
            Self::PartKill => Box::new(part_kill::PartKill::default()),
            Self::ClockAtStart => Box::new(clock_at_start::ClockAtStart::default()),
            Self::Copied => Box::new(copied::Copied::default()),
            Self::Restored => Box::new(restored::Restored::default()),
            Self::RestoredAll => Box::new(restored_all::RestoredAll::default()),
            Self::NewAddresses => Box::new(new_addresses::NewAddresses),
            Self::Flood => Box::new(flood::Flood::default()),
            Self::Intruders => Box::new(intruders::Intruders),
            Self::Restarts => Box::new(restarts::Restarts),
            Self::Unread => Box::new(unread::Unread::default()),
            Self::Asleep => Box::new(asleep::Asleep::stopped()),
            Self::Vanished => Box::new(asleep::Asleep::vanished()),
            Self::Rotate => Box::new(rotate::Rotate::default()),
            Self::LongLinks => Box::new(Slowness::new(self.name(), Cause::Distance)),
            Self::NarrowLinks => Box::new(Slowness::new(self.name(), Cause::Bandwidth)),
            Self::SlowFlushes => Box::new(Slowness::new(self.name(), Cause::Flushes)),
            Self::BucketDown => Box::new(BucketFailure::Down),
            Self::BucketHung => Box::new(BucketFailure::Hung),
            Self::BucketSlow => Box::new(BucketFailure::Slow),
            Self::BucketFalseErrors => Box::new(BucketFailure::FalseErrors),
        }
    }
}
