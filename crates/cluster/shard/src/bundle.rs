//! The bundle: the payload of one Raft entry, which is a list of commands for the state machines of
//! a shard.
//!
//! The byte layout is in `docs/formats/bundle.md`. Decoding copies nothing: a batch is a slice of
//! the entry.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_consensus::COMMAND_BYTES_MAX;
use quipu_partition::archive::Section;
use quipu_partition::{PartitionCheckpoint, Slot, SlotCheck};
use quipu_types::record::{InvalidBatch, ValidatedBatch};
use quipu_types::transaction::ParticipantCommand;
use quipu_types::{
    LeaderEpoch, MoveId, Offset, PartitionId, PartitionIndex, Progress, QueueId, TimestampMs,
    TopicId,
};

#[cfg(test)]
mod tests;

/// The only layout so far. Persisted; never reuse.
const VERSION: u8 = 1;
/// Bytes before the first command.
pub const BUNDLE_HEADER_BYTES: usize = 12;
/// Bytes of a command before its body.
pub const COMMAND_HEADER_BYTES: usize = 28;

/// Command tags. Persisted; never reuse.
mod tag {
    pub(super) const APPEND: u8 = 1;
    pub(super) const OPEN: u8 = 2;
    pub(super) const CLOSE: u8 = 3;
    pub(super) const TRIM: u8 = 4;
    pub(super) const RECEIVE: u8 = 5;
    pub(super) const IMPORT: u8 = 6;
    pub(super) const SEAL: u8 = 7;
    pub(super) const UNSEAL: u8 = 8;
    pub(super) const ADOPT: u8 = 9;
    pub(super) const CUT: u8 = 10;
    pub(super) const TAKE_OVER: u8 = 11;
    pub(super) const TRIM_UNLESS_HELD: u8 = 12;
    pub(super) const ARCHIVE: u8 = 13;
    pub(super) const IMPORT_START: u8 = 14;
    pub(super) const GROUP: u8 = 16;
    pub(super) const QUEUE: u8 = 17;
    pub(super) const APPEND_IF: u8 = 18;
    pub(super) const TRANSACTION: u8 = 19;
}

/// Bytes of an encoded [`PartitionId`].
pub(crate) const PARTITION_ID_BYTES: usize = 20;
/// Bytes of an encoded [`PartitionConfig`].
pub(crate) const CONFIG_BYTES: usize = 2 * size_of::<u64>();
const MOVE_ID_BYTES: usize = 8;
pub(crate) const OFFSET_BYTES: usize = 8;
pub(crate) const LOG_INDEX_BYTES: usize = 8;
/// Bytes of a leader epoch, or of an epoch base.
pub(crate) const EPOCH_BYTES: usize = 4;
/// Bytes of an `Open` command's body: the epoch base and the configuration.
const OPEN_BYTES: usize = EPOCH_BYTES + CONFIG_BYTES;
/// Bytes of a `Receive` command's body: the move, the restart flag and the configuration.
const RECEIVE_BYTES: usize = MOVE_ID_BYTES + 1 + CONFIG_BYTES;
/// Bytes of a `TakeOver` command's body: the move, the log start and the high watermark.
const TAKE_OVER_BYTES: usize = MOVE_ID_BYTES + 2 * OFFSET_BYTES;
/// Bytes of each queue in a `TrimUnlessHeld` command: its id and its start offset.
const DECLARED_BYTES: usize = 8 + OFFSET_BYTES;
/// Bytes of an `AppendIf` command's body before its batch.
const APPEND_IF_BYTES: usize = 12;
/// Bytes of an `Archive` command's body before its section: whether there is a move, and its id.
const ARCHIVE_BYTES: usize = 1 + MOVE_ID_BYTES;
/// Bytes of the body of `Import` before its batch, and of `ImportStart` before its section.
const IMPORT_BYTES: usize = MOVE_ID_BYTES + OFFSET_BYTES;
/// Bytes of an `Adopt` command's body before the partition's state.
const ADOPT_BYTES: usize = MOVE_ID_BYTES + EPOCH_BYTES;
// A sealed partition whose state did not fit into `Adopt` would stay unavailable.
const _: () = assert!(
    BUNDLE_HEADER_BYTES + COMMAND_HEADER_BYTES + ADOPT_BYTES + PartitionCheckpoint::BYTES_MAX
        <= COMMAND_BYTES_MAX
);
/// The placeholder in the header of a command that has no partition.
const NO_PARTITION: PartitionId =
    PartitionId::new(TopicId::from_bytes([0; 16]), PartitionIndex::new(0));

/// The commands of one Raft entry, in order.
#[derive(Clone, Debug, Default)]
pub struct Bundle {
    /// The leader's wall-clock time at the proposal. Apply must use no other source of time.
    pub proposed_at: TimestampMs,
    /// What to apply, in this order.
    pub commands: Vec<Command>,
}

/// One command of a bundle.
#[derive(Clone, Debug)]
pub enum Command {
    /// Append a batch to a partition.
    Append {
        /// The target partition.
        partition: PartitionId,
        /// The batch. Offsets are assigned at apply.
        batch: ValidatedBatch,
    },
    /// Append the events of one stream, if the stream is unchanged since the leader checked it.
    AppendIf {
        /// The target partition.
        partition: PartitionId,
        /// The condition.
        check: SlotCheck,
        /// The batch.
        batch: ValidatedBatch,
    },
    /// Append a stored batch of an incoming partition, keeping its offsets and leader epoch.
    Import {
        /// The target partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
        /// The log start on the source shard.
        log_start: Offset,
        /// The batch.
        batch: ValidatedBatch,
    },
    /// Change which partitions the shard hosts, or their state.
    Control(PartitionControl),
    /// Change a consumer group: a command of `quipu_group_state`, opaque here.
    Group(Bytes),
    /// Change the queues of a partition.
    Queue {
        /// The partition.
        partition: PartitionId,
        /// The change.
        command: quipu_delivery::Command,
    },
    /// Begin or end a transaction in a partition.
    Transaction {
        /// The partition.
        partition: PartitionId,
        /// The command of the transaction's coordinator.
        command: ParticipantCommand,
    },
}

/// A command that changes which partitions a shard hosts, or their state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionControl {
    /// Start hosting a partition. If the partition is already open, only its configuration changes.
    Open {
        /// The partition.
        partition: PartitionId,
        /// Added to the shard's term to compute the leader epoch, so that the epoch never decreases
        /// when a partition moves between shards.
        epoch_base: i32,
        /// The configuration that apply needs.
        config: PartitionConfig,
    },
    /// Stop hosting a partition and remove its data.
    Close {
        /// The partition.
        partition: PartitionId,
        /// Identifies which instance of the partition to close: the move that placed it here, if
        /// any.
        arrived_by: Option<MoveId>,
    },
    /// Remove the prefix below an offset.
    Trim {
        /// The partition.
        partition: PartitionId,
        /// The first offset to keep; at most the high watermark.
        to: Offset,
    },
    /// Like `Trim`, but changes nothing if `to` is above the partition's floor.
    TrimUnlessHeld {
        /// The partition.
        partition: PartitionId,
        /// The first offset to keep.
        to: Offset,
        /// The queues in the metadata with their start offsets. The partition may still lack some.
        declared: Vec<(QueueId, Offset)>,
    },
    /// Host an incoming partition, hidden until it is adopted. It replaces a sealed copy that an
    /// earlier move left behind.
    Receive {
        /// The partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
        /// Whether to discard the data received so far.
        is_restart: bool,
        /// The configuration that apply needs.
        config: PartitionConfig,
    },
    /// Seal a partition's active segment, so that its current files can be handed over to the
    /// target shard of a move.
    Cut {
        /// The partition.
        partition: PartitionId,
    },
    /// Initialize an incoming partition from the files that this node's replica of the source shard
    /// has handed over. Every replica has those files.
    TakeOver {
        /// The partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
        /// The range of the handed-over data, from the first offset to keep to the offset at which
        /// the files end.
        progress: Progress,
    },
    /// Stop accepting appends for an outgoing partition, and hide it from readers.
    Seal {
        /// The partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
    },
    /// Resume a partition whose move was cancelled.
    Unseal {
        /// The partition.
        partition: PartitionId,
        /// The id of the cancelled move.
        by: MoveId,
    },
    /// Start serving a partition that has arrived.
    Adopt {
        /// The partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
        /// The partition's last leader epoch on the source shard. Future epochs are higher.
        epoch_after: LeaderEpoch,
        /// The partition's state, as returned by the `Seal` command on the source shard.
        state: Bytes,
    },
    /// Replace the list of a partition's archived objects, unless it has changed since it was read.
    Archive {
        /// The partition.
        partition: PartitionId,
        /// Identifies the copy of the partition: the move that placed it here, if any.
        arrived_by: Option<MoveId>,
        /// The new list, with the version of the one that it replaces.
        archive: Arc<Section>,
    },
    /// Make an incoming partition skip the records that its source has archived.
    ImportStart {
        /// The partition.
        partition: PartitionId,
        /// The id of the move.
        by: MoveId,
        /// The log start on the source shard.
        log_start: Offset,
        /// The archived objects on the source shard.
        archive: Arc<Section>,
    },
}

/// The part of a topic's configuration that apply needs. Zero means the node's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionConfig {
    /// A segment is sealed at this size. Unit: bytes.
    pub segment_bytes: u64,
    /// A segment is sealed at this age. Unit: milliseconds.
    pub segment_age_ms: u64,
}

/// Why bytes cannot be decoded as a bundle.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBundle {
    /// Written by a newer release.
    #[error("bundle version {found} is not supported")]
    Version {
        /// The version byte.
        found: u8,
    },
    /// A reserved byte is set.
    #[error("bundle has reserved bytes set")]
    Reserved,
    /// The bytes end within a header or body.
    #[error("bundle ends early: {needed} bytes needed, {left} left")]
    Short {
        /// The number of bytes required.
        needed: usize,
        /// The number of bytes remaining.
        left: usize,
    },
    /// Bytes follow the last command.
    #[error("bundle has {extra} bytes after its last command")]
    Trailing {
        /// The number of extra bytes.
        extra: usize,
    },
    /// An unknown command tag.
    #[error("command tag {found} is not supported")]
    Tag {
        /// The tag byte.
        found: u8,
    },
    /// A command's body has the wrong length.
    #[error("body of command tag {tag} has {found} bytes")]
    Body {
        /// The tag byte.
        tag: u8,
        /// Bytes of the body.
        found: usize,
    },
    /// A partition's log start is above its high watermark.
    #[error("bounds of partition {partition} contradict each other")]
    Bounds {
        /// The affected partition.
        partition: PartitionId,
    },
    /// A list of archived objects is malformed.
    #[error("the archive section of partition {partition} is inconsistent")]
    Archive {
        /// The affected partition.
        partition: PartitionId,
    },
    /// A conditional append names a slot that does not exist.
    #[error("there is no slot {found}")]
    Slot {
        /// The slot's number.
        found: u32,
    },
    /// A queue command is malformed.
    #[error("queue command for partition {partition}: {source}")]
    Queue {
        /// The command's partition.
        partition: PartitionId,
        /// What is wrong with it.
        source: quipu_delivery::Undecodable,
    },
    /// A batch is damaged.
    #[error("batch for partition {partition}: {source}")]
    Batch {
        /// The batch's partition.
        partition: PartitionId,
        /// What is wrong with it.
        source: InvalidBatch,
    },
}

impl Command {
    /// The command's partition. A consumer group command has a placeholder.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        match self {
            Self::Append { partition, .. }
            | Self::AppendIf { partition, .. }
            | Self::Import { partition, .. }
            | Self::Queue { partition, .. }
            | Self::Transaction { partition, .. } => *partition,
            Self::Control(control) => control.partition(),
            Self::Group(_) => NO_PARTITION,
        }
    }

    /// The command's size in a bundle, in bytes.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        COMMAND_HEADER_BYTES
            + match self {
                Self::Append { batch, .. } => batch.bytes().len(),
                Self::AppendIf { batch, .. } => APPEND_IF_BYTES + batch.bytes().len(),
                Self::Import { batch, .. } => IMPORT_BYTES + batch.bytes().len(),
                Self::Control(control) => control.body_bytes(),
                Self::Group(command) => command.len(),
                Self::Queue { command, .. } => command.encoded_bytes(),
                Self::Transaction { command, .. } => command.encoded_bytes(),
            }
    }

    fn encode(&self, into: &mut BytesMut) {
        let tag = match self {
            Self::Append { .. } => tag::APPEND,
            Self::AppendIf { .. } => tag::APPEND_IF,
            Self::Import { .. } => tag::IMPORT,
            Self::Control(control) => control.tag(),
            Self::Group(_) => tag::GROUP,
            Self::Queue { .. } => tag::QUEUE,
            Self::Transaction { .. } => tag::TRANSACTION,
        };

        let body_bytes = self.encoded_bytes() - COMMAND_HEADER_BYTES;
        into.put_slice(&[tag, 0, 0, 0]);
        into.put_u32(u32::try_from(body_bytes).expect("a batch is below 4 GiB"));
        put_partition(into, self.partition());

        match self {
            Self::Append { batch, .. } => into.extend_from_slice(batch.bytes()),
            Self::AppendIf { check, batch, .. } => {
                into.put_u32(check.slot.get());
                into.put_u64(check.checked_at.get());
                into.extend_from_slice(batch.bytes());
            }
            Self::Import { by, log_start, batch, .. } => {
                into.put_u64(by.get());
                into.put_u64(log_start.get());
                into.extend_from_slice(batch.bytes());
            }
            Self::Control(control) => control.encode(into),
            Self::Group(command) => into.extend_from_slice(command),
            Self::Queue { command, .. } => into.extend_from_slice(&command.encode()),
            Self::Transaction { command, .. } => command.put(into),
        }
    }

    fn decode(bytes: &mut Bytes) -> Result<Self, InvalidBundle> {
        check_remaining(bytes, COMMAND_HEADER_BYTES)?;
        let tag = bytes.get_u8();
        if bytes.get_u8() != 0 || bytes.get_u16() != 0 {
            return Err(InvalidBundle::Reserved);
        }

        let length = usize::try_from(bytes.get_u32()).unwrap_or(usize::MAX);
        let partition = get_partition(bytes);
        check_remaining(bytes, length)?;
        let mut body = bytes.split_to(length);

        match tag {
            tag::APPEND => Ok(Self::Append { partition, batch: parse_batch(partition, body)? }),
            tag::APPEND_IF => {
                check_remaining(&body, APPEND_IF_BYTES)?;
                let found = body.get_u32();
                let slot = Slot::new(found).ok_or(InvalidBundle::Slot { found })?;
                let check = SlotCheck { slot, checked_at: Offset::new(body.get_u64()) };
                Ok(Self::AppendIf { partition, check, batch: parse_batch(partition, body)? })
            }
            tag::IMPORT => {
                let found = body.len();
                if found < IMPORT_BYTES {
                    return Err(InvalidBundle::Body { tag, found });
                }
                let by = MoveId::new(body.get_u64());
                let log_start = Offset::new(body.get_u64());
                Ok(Self::Import { partition, by, log_start, batch: parse_batch(partition, body)? })
            }
            tag::OPEN
            | tag::CLOSE
            | tag::TRIM
            | tag::TRIM_UNLESS_HELD
            | tag::RECEIVE
            | tag::SEAL
            | tag::UNSEAL
            | tag::ADOPT
            | tag::CUT
            | tag::ARCHIVE
            | tag::IMPORT_START
            | tag::TAKE_OVER => PartitionControl::decode(tag, partition, body).map(Self::Control),
            tag::GROUP => Ok(Self::Group(body)),
            tag::QUEUE => quipu_delivery::Command::decode(&body)
                .map(|command| Self::Queue { partition, command })
                .map_err(|source| InvalidBundle::Queue { partition, source }),
            tag::TRANSACTION => match ParticipantCommand::take(&mut body) {
                Some(command) if body.is_empty() => Ok(Self::Transaction { partition, command }),
                _ => Err(InvalidBundle::Body { tag, found: length }),
            },
            found => Err(InvalidBundle::Tag { found }),
        }
    }
}

impl PartitionControl {
    /// The partition that the command applies to.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        match self {
            Self::Open { partition, .. }
            | Self::Close { partition, .. }
            | Self::Trim { partition, .. }
            | Self::TrimUnlessHeld { partition, .. }
            | Self::Receive { partition, .. }
            | Self::Cut { partition }
            | Self::TakeOver { partition, .. }
            | Self::Seal { partition, .. }
            | Self::Unseal { partition, .. }
            | Self::Adopt { partition, .. }
            | Self::Archive { partition, .. }
            | Self::ImportStart { partition, .. } => *partition,
        }
    }

    const fn tag(&self) -> u8 {
        match self {
            Self::Open { .. } => tag::OPEN,
            Self::Close { .. } => tag::CLOSE,
            Self::Trim { .. } => tag::TRIM,
            Self::TrimUnlessHeld { .. } => tag::TRIM_UNLESS_HELD,
            Self::Receive { .. } => tag::RECEIVE,
            Self::Cut { .. } => tag::CUT,
            Self::TakeOver { .. } => tag::TAKE_OVER,
            Self::Seal { .. } => tag::SEAL,
            Self::Unseal { .. } => tag::UNSEAL,
            Self::Adopt { .. } => tag::ADOPT,
            Self::Archive { .. } => tag::ARCHIVE,
            Self::ImportStart { .. } => tag::IMPORT_START,
        }
    }

    fn body_bytes(&self) -> usize {
        match self {
            Self::Open { .. } => OPEN_BYTES,
            Self::Close { arrived_by: None, .. } | Self::Cut { .. } => 0,
            Self::Close { arrived_by: Some(_), .. } | Self::Seal { .. } | Self::Unseal { .. } => {
                MOVE_ID_BYTES
            }
            Self::Trim { .. } => OFFSET_BYTES,
            Self::TrimUnlessHeld { declared, .. } => OFFSET_BYTES + declared.len() * DECLARED_BYTES,
            Self::Receive { .. } => RECEIVE_BYTES,
            Self::TakeOver { .. } => TAKE_OVER_BYTES,
            Self::Adopt { state, .. } => ADOPT_BYTES + state.len(),
            Self::Archive { archive, .. } => ARCHIVE_BYTES + archive.encoded_bytes(),
            Self::ImportStart { archive, .. } => IMPORT_BYTES + archive.encoded_bytes(),
        }
    }

    fn encode(&self, into: &mut BytesMut) {
        match self {
            Self::Open { epoch_base, config, .. } => {
                into.put_i32(*epoch_base);
                config.encode(into);
            }
            Self::Close { arrived_by: None, .. } | Self::Cut { .. } => {}
            Self::Close { arrived_by: Some(by), .. }
            | Self::Seal { by, .. }
            | Self::Unseal { by, .. } => into.put_u64(by.get()),
            Self::Trim { to, .. } => into.put_u64(to.get()),
            Self::TrimUnlessHeld { to, declared, .. } => {
                into.put_u64(to.get());
                for (queue, start) in declared {
                    into.put_u64(queue.get());
                    into.put_u64(start.get());
                }
            }
            Self::Receive { by, is_restart, config, .. } => {
                into.put_u64(by.get());
                into.put_u8(u8::from(*is_restart));
                config.encode(into);
            }
            Self::TakeOver { by, progress, .. } => {
                into.put_u64(by.get());
                into.put_u64(progress.log_start().get());
                into.put_u64(progress.high_watermark().get());
            }
            Self::Adopt { by, epoch_after, state, .. } => {
                into.put_u64(by.get());
                into.put_i32(epoch_after.get());
                into.extend_from_slice(state);
            }
            Self::Archive { arrived_by, archive, .. } => {
                into.put_u8(u8::from(arrived_by.is_some()));
                into.put_u64(arrived_by.map_or(0, MoveId::get));
                into.extend_from_slice(&archive.encode());
            }
            Self::ImportStart { by, log_start, archive, .. } => {
                into.put_u64(by.get());
                into.put_u64(log_start.get());
                into.extend_from_slice(&archive.encode());
            }
        }
    }

    fn decode(tag: u8, partition: PartitionId, mut body: Bytes) -> Result<Self, InvalidBundle> {
        match (tag, body.len()) {
            (tag::OPEN, OPEN_BYTES) => Ok(Self::Open {
                partition,
                epoch_base: body.get_i32(),
                config: PartitionConfig::decode(&mut body),
            }),
            (tag::CLOSE, 0) => Ok(Self::Close { partition, arrived_by: None }),
            (tag::CLOSE, MOVE_ID_BYTES) => {
                let arrived_by = Some(MoveId::new(body.get_u64()));
                Ok(Self::Close { partition, arrived_by })
            }
            (tag::TRIM, OFFSET_BYTES) => {
                Ok(Self::Trim { partition, to: Offset::new(body.get_u64()) })
            }
            (tag::TRIM_UNLESS_HELD, length) if length % DECLARED_BYTES == OFFSET_BYTES => {
                let to = Offset::new(body.get_u64());
                let mut declared = Vec::new();
                while body.has_remaining() {
                    declared.push((QueueId::new(body.get_u64()), Offset::new(body.get_u64())));
                }
                Ok(Self::TrimUnlessHeld { partition, to, declared })
            }
            (tag::RECEIVE, RECEIVE_BYTES) => Ok(Self::Receive {
                partition,
                by: MoveId::new(body.get_u64()),
                is_restart: body.get_u8() != 0,
                config: PartitionConfig::decode(&mut body),
            }),
            (tag::CUT, 0) => Ok(Self::Cut { partition }),
            (tag::TAKE_OVER, TAKE_OVER_BYTES) => {
                let by = MoveId::new(body.get_u64());
                let start = body.get_u64();
                let end = body.get_u64();
                if start > end {
                    return Err(InvalidBundle::Bounds { partition });
                }
                let progress = Progress::new(Offset::new(start), Offset::new(end));
                Ok(Self::TakeOver { partition, by, progress })
            }
            (tag::SEAL, MOVE_ID_BYTES) => {
                Ok(Self::Seal { partition, by: MoveId::new(body.get_u64()) })
            }
            (tag::UNSEAL, MOVE_ID_BYTES) => {
                Ok(Self::Unseal { partition, by: MoveId::new(body.get_u64()) })
            }
            (tag::ADOPT, ADOPT_BYTES..) => Ok(Self::Adopt {
                partition,
                by: MoveId::new(body.get_u64()),
                epoch_after: LeaderEpoch::new(body.get_i32()),
                state: body,
            }),
            (tag::ARCHIVE, ARCHIVE_BYTES..) => Ok(Self::Archive {
                partition,
                arrived_by: get_optional_move(&mut body)?,
                archive: parse_section(partition, &body)?,
            }),
            (tag::IMPORT_START, IMPORT_BYTES..) => Ok(Self::ImportStart {
                partition,
                by: MoveId::new(body.get_u64()),
                log_start: Offset::new(body.get_u64()),
                archive: parse_section(partition, &body)?,
            }),
            (tag, found) => Err(InvalidBundle::Body { tag, found }),
        }
    }
}

impl PartitionConfig {
    pub(crate) fn encode(self, into: &mut BytesMut) {
        into.put_u64(self.segment_bytes);
        into.put_u64(self.segment_age_ms);
    }

    /// Reads what [`Self::encode`] wrote. At least 16 bytes must remain.
    pub(crate) fn decode(bytes: &mut impl Buf) -> Self {
        Self { segment_bytes: bytes.get_u64(), segment_age_ms: bytes.get_u64() }
    }
}

impl Bundle {
    /// A bundle of one command.
    #[must_use]
    pub fn single(proposed_at: TimestampMs, command: Command) -> Self {
        Self { proposed_at, commands: vec![command] }
    }

    /// The bytes of the Raft entry.
    ///
    /// # Panics
    /// Panics if there are more than 65,535 commands or a batch is larger than 4 GiB. The limits in
    /// `limits.rs` prevent both.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.encoded_bytes());
        self.put(&mut bytes);
        bytes.freeze()
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        BUNDLE_HEADER_BYTES + self.commands.iter().map(Command::encoded_bytes).sum::<usize>()
    }

    /// Appends what [`Self::encode`] returns.
    pub(crate) fn put(&self, bytes: &mut BytesMut) {
        let count = u16::try_from(self.commands.len()).expect("BUNDLE_COMMANDS_MAX fits in a u16");
        bytes.put_u8(VERSION);
        bytes.put_u8(0);
        bytes.put_u16(count);
        bytes.put_i64(self.proposed_at.get());

        for command in &self.commands {
            command.encode(bytes);
        }
    }

    /// Decodes a Raft entry. The batches are slices of the entry and are validated, including their
    /// checksums.
    ///
    /// # Errors
    /// [`InvalidBundle`] names the field.
    pub fn decode(mut bytes: Bytes) -> Result<Self, InvalidBundle> {
        check_remaining(&bytes, BUNDLE_HEADER_BYTES)?;
        match bytes.get_u8() {
            VERSION => {}
            found => return Err(InvalidBundle::Version { found }),
        }
        if bytes.get_u8() != 0 {
            return Err(InvalidBundle::Reserved);
        }

        let count = usize::from(bytes.get_u16());
        let proposed_at = TimestampMs::new(bytes.get_i64());

        // The count is untrusted, so bound the allocation by the number of bytes.
        let mut commands = Vec::with_capacity(count.min(bytes.len() / COMMAND_HEADER_BYTES));
        for _ in 0..count {
            commands.push(Command::decode(&mut bytes)?);
        }

        match bytes.len() {
            0 => Ok(Self { proposed_at, commands }),
            extra => Err(InvalidBundle::Trailing { extra }),
        }
    }
}

fn parse_batch(partition: PartitionId, body: Bytes) -> Result<ValidatedBatch, InvalidBundle> {
    ValidatedBatch::parse(body).map_err(|source| InvalidBundle::Batch { partition, source })
}

fn parse_section(partition: PartitionId, body: &[u8]) -> Result<Arc<Section>, InvalidBundle> {
    Section::decode(body).map(Arc::new).ok_or(InvalidBundle::Archive { partition })
}

fn get_optional_move(body: &mut Bytes) -> Result<Option<MoveId>, InvalidBundle> {
    let flag = body.get_u8();
    let id = body.get_u64();
    match flag {
        0 if id == 0 => Ok(None),
        1 => Ok(Some(MoveId::new(id))),
        _ => Err(InvalidBundle::Reserved),
    }
}

fn check_remaining(bytes: &Bytes, needed: usize) -> Result<(), InvalidBundle> {
    let left = bytes.len();
    if left < needed { Err(InvalidBundle::Short { needed, left }) } else { Ok(()) }
}

/// Writes the topic id and the partition index in 20 bytes, the encoding that all of this crate's
/// formats use.
pub fn put_partition(into: &mut BytesMut, partition: PartitionId) {
    into.extend_from_slice(&partition.topic.to_bytes());
    into.put_u32(partition.index.get());
}

/// Reads what [`put_partition`] wrote. At least 20 bytes must remain.
pub fn get_partition(bytes: &mut impl Buf) -> PartitionId {
    let mut topic = [0; 16];
    bytes.copy_to_slice(&mut topic);
    PartitionId::new(TopicId::from_bytes(topic), PartitionIndex::new(bytes.get_u32()))
}
