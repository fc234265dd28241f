//! Serves another replica a consistent copy of a log up to an offset, in pieces.
//!
//! The pieces are read at different times while compaction continues. Removing older records
//! between two pieces is harmless, because the newest record of each key has either been sent or is
//! still to be sent. A tombstone must not be removed, however, because the record that it deletes
//! may already have been sent. Each copy therefore holds a lease (a `CopyLease`) on the partition,
//! which blocks the removal of tombstones. A lease expires if it is not used for `IDLE_MAX`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_node::{Node, Payload};
use quipu_types::{Offset, PartitionId};
use serde::{Deserialize, Serialize};

use super::Damages;
use super::repair::PIECE_BYTES;

/// A lease expires if it is unused for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of concurrent leases on a node. Each blocks the removal of tombstones in its
/// partition.
const LEASES_MAX: usize = 64;
/// The lease id with which a request opens a new lease. No lease has this id.
pub(super) const NEW_LEASE: u64 = 0;

/// Leases for the copies that other replicas are fetching.
#[derive(Debug, Default)]
pub(crate) struct CopyLeases {
    open: Mutex<BTreeMap<u64, CopyLease>>,
}

#[derive(Debug)]
struct CopyLease {
    partition: PartitionId,
    used_at: Duration,
}

impl CopyLeases {
    fn with_unexpired<T>(
        &self,
        now: Duration,
        action: impl FnOnce(&mut BTreeMap<u64, CopyLease>) -> T,
    ) -> T {
        let mut open = self.open.lock();
        // Remove expired leases, so that once one caller has seen a lease as expired, every caller
        // does.
        open.retain(|_, lease| now.saturating_sub(lease.used_at) <= IDLE_MAX);
        action(&mut open)
    }

    fn open(&self, partition: PartitionId, now: Duration) -> Option<u64> {
        let (random, _) = uuid::Uuid::new_v4().as_u64_pair();
        // The id must differ from `NEW_LEASE`.
        let id = random.max(1);
        self.with_unexpired(now, |open| {
            if open.len() >= LEASES_MAX {
                return None;
            }
            open.insert(id, CopyLease { partition, used_at: now });
            Some(id)
        })
    }

    /// Returns false if the lease has expired, or is for another partition.
    fn renew(&self, id: u64, partition: PartitionId, now: Duration) -> bool {
        self.with_unexpired(now, |open| {
            match open.get_mut(&id).filter(|lease| lease.partition == partition) {
                Some(lease) => {
                    lease.used_at = now;
                    true
                }
                None => false,
            }
        })
    }

    /// Whether another replica is copying the partition.
    pub(crate) fn is_leased(&self, partition: PartitionId, now: Duration) -> bool {
        self.with_unexpired(now, |open| open.values().any(|lease| lease.partition == partition))
    }
}

/// A request for a piece of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyRequest {
    pub(super) partition: PartitionId,
    /// The lease id, or [`NEW_LEASE`] to open a new lease. With a new lease, the copy starts at the
    /// first existing offset at or above `from`.
    pub(super) lease: u64,
    pub(super) from: Offset,
    pub(super) until: Offset,
}

/// The header of a piece of a copy. Its batches follow it in the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) lease: u64,
    /// The offset at which the piece starts.
    pub(super) from: Offset,
    /// The number of bytes from `from` to the end of the copy, estimated from the sizes of the
    /// segments.
    pub(super) bytes_left: u64,
    /// The source replica's high watermark when it read the piece. For every record that compaction
    /// has removed on that replica, the newer record with the same key is below this offset.
    pub(super) high_watermark: Offset,
    pub(super) count: u32,
}

/// Returns the next piece of a copy for another replica.
pub(super) async fn serve_log(
    local: Arc<Node>,
    damages: Arc<Damages>,
    payload: Bytes,
) -> Result<Bytes, String> {
    let request = CopyRequest::decode(payload).ok_or("payload is not a request for a log copy")?;
    let CopyRequest { partition, until, .. } = request;
    let handle =
        local.own_partition(partition).ok_or("this node has no replica of the partition")?;

    let leases = &damages.leases;
    let clock = &local.clock;
    let (lease, from) = match request.lease {
        NEW_LEASE => {
            let lease = leases
                .open(partition, clock.monotonic())
                .ok_or("the node has reached its limit of concurrent log copies")?;
            (lease, request.from.max(handle.first_offset()))
        }
        lease => (lease, request.from),
    };

    let bytes_left = handle.bytes_between(from, until);
    let batches = damages.read_range(&local, handle.clone(), from..until, PIECE_BYTES).await?;
    // The lease is checked after the read, so that it is known to have covered the read.
    let is_renewed = leases.renew(lease, partition, clock.monotonic());
    if !is_renewed {
        return Err("the copy was interrupted for too long: restart it".to_owned());
    }

    let high_watermark = handle.progress().high_watermark();
    let count = u32::try_from(batches.len()).map_err(|error| error.to_string())?;
    Ok(Piece { lease, from, bytes_left, high_watermark, count }.encode_with(&batches))
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    fn partition(index: u32) -> PartitionId {
        PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(index))
    }

    #[test]
    fn requests_and_pieces_round_trip_and_other_bytes_are_rejected() {
        let from = Offset::new(5);
        let until = Offset::new(900);
        let request = CopyRequest { partition: partition(2), lease: 77, from, until };
        assert_eq!(CopyRequest::decode(request.encode()), Some(request));
        assert_eq!(CopyRequest::decode(request.encode().slice(1..)), None);
        let piece = Piece { lease: 77, from, bytes_left: 12, high_watermark: until, count: 3 };
        let batches = Bytes::from_static(b"batches");
        let response = piece.encode_with(std::slice::from_ref(&batches));
        assert_eq!(Piece::decode_front(response.slice(..5)), None);
        assert_eq!(Piece::decode_front(response), Some((piece, batches)));
    }

    #[test]
    fn a_lease_keeps_tombstones_while_it_is_used_and_expires_permanently() {
        let leases = CopyLeases::default();
        let second = Duration::from_secs(1);
        let id = leases.open(partition(1), Duration::ZERO).unwrap();
        assert!(
            leases.is_leased(partition(1), IDLE_MAX) && !leases.is_leased(partition(2), IDLE_MAX)
        );
        assert!(
            !leases.renew(id, partition(2), IDLE_MAX),
            "a lease is valid only for its own partition"
        );
        assert!(leases.renew(id, partition(1), IDLE_MAX));
        assert!(leases.is_leased(partition(1), IDLE_MAX * 2));
        assert!(!leases.is_leased(partition(1), IDLE_MAX * 2 + second));
        // The lease stays expired even for a caller that read the clock earlier.
        assert!(!leases.renew(id, partition(1), IDLE_MAX * 2));
        let opened = (0..=LEASES_MAX).map(|_| leases.open(partition(3), IDLE_MAX * 3));
        assert_eq!(opened.flatten().count(), LEASES_MAX);
    }
}
