//! Calls between nodes, sent over the side channel of consensus.
//!
//! Requests and responses are encoded as a [`Payload`](crate::Payload), unless the call says otherwise.

use std::time::Duration;

/// Requests the controller's current metadata version, confirmed by a quorum. The call kinds of
/// this module are 0x0100 to 0x01FF. Nodes of different releases exchange them, so never reuse a
/// number.
pub const METADATA_VERSION: u32 = 0x0100;
/// Requests a partition's bounds from its leader, confirmed by a quorum.
pub const PARTITION_BOUNDS: u32 = 0x0101;
/// Requests that a shard's leader transfer leadership to another node.
pub const TRANSFER_LEADER: u32 = 0x0102;

/// Requests the state of partitions relative to the given reader positions.
pub const STANDINGS: u32 = 0x0103;

/// Requests stored batches from a replica, to repair another replica that lost them. The response
/// is the batches as they are.
pub const COPY_RANGE: u32 = 0x0104;

/// Requests a piece of a moving partition from the leader of its source shard.
pub const MOVING_PIECE: u32 = 0x0105;

/// Requests a replica's whole log up to an offset, piece by piece.
pub const COPY_LOG: u32 = 0x0106;

/// Requests the applied index of a shard's leader.
pub const SHARD_APPLIED: u32 = 0x0107;

/// Requests that a node hand its files of a moving partition over to the target shard.
pub const HAND_OVER: u32 = 0x0108;

/// Requests that a partition's leader renew its cancellations before a trim. The response is empty.
pub const RENEW_CANCELLATIONS: u32 = 0x0109;

/// Requests a node's time.
pub const CLOCK: u32 = 0x0110;

/// Requests that the leader of a partition of the audit topic append a batch.
pub const AUDIT_APPEND: u32 = 0x0120;

/// Requests that a node store all its audit records in the topic, and report its head.
pub const AUDIT_FLUSH: u32 = 0x0121;

/// Requests the state of a node's replicas, to decide whether a node may stop. The response is JSON.
pub const STOP_REPORT: u32 = 0x0130;

/// Requests what a node has applied as a leader, and which shards it offers to readers as a follower.
pub const SYNC_REPORT: u32 = 0x0138;

/// Requests the counters and lags of the partitions, groups and queues that a node leads.
pub const HISTORY_REPORT: u32 = 0x0139;

/// Requests a page of a node's history, for a node that has started.
pub const HISTORY_PAGE: u32 = 0x013A;

/// Requests that a leader pause some shards for a backup point, and take their views.
pub const BACKUP_HOLD: u32 = 0x0140;

/// Requests that a leader end the pause of [`BACKUP_HOLD`], and confirm that the views were current
/// throughout.
pub const BACKUP_RELEASE: u32 = 0x0141;

/// Requests that a node drop its view of a backup point.
pub const BACKUP_DROP: u32 = 0x0142;

/// Requests that a leader continue the pause of [`BACKUP_HOLD`].
pub const BACKUP_EXTEND: u32 = 0x0143;

/// Requests that a leader wait for the writes that some shards have in flight, without a pause.
pub const BACKUP_PREPARE: u32 = 0x0144;

/// Requests whether a node's replica of a restored partition is complete.
pub const PARTITION_RESTORED: u32 = 0x0145;

/// Asks a node which of some shards it leads with a majority, and so can pause for a backup point.
pub const BACKUP_LED: u32 = 0x0146;

/// Requests what a node does or waits for in the open erasure. The response is text.
pub const ERASURE_STATUS: u32 = 0x0160;

/// Requests the last revision of a stream from its leader, or 0 if it is missing or deleted.
pub const STREAM_HEAD: u32 = 0x0161;

/// Requests from a leader the first offset of a held stream that a trim would pass, if there is one.
pub const STREAM_FLOOR: u32 = 0x0162;

/// Requests the archive end and the archived bytes of a partition from its leader.
pub const ARCHIVE_SIZE: u32 = 0x0168;

/// Requests that a shard's leader apply a command to participants of a transaction. The response
/// has one byte per participant.
pub const PARTICIPATE: u32 = 0x0170;

/// Requests the unfinished transactions that a shard coordinates, confirmed by a quorum.
pub const UNFINISHED_TRANSACTIONS: u32 = 0x0171;

/// Timeout for handling a request from another node.
pub const WAIT_MAX: Duration = Duration::from_secs(10);
