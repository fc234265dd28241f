//! The history of a run, one event per line. `HISTORY.md` describes the format.

mod call;
mod event;
mod observation;
mod outcome;
mod partition;
mod reader;
mod recorder;
mod start;
mod writer;

pub use call::{Acks, Call, KAFKA_MEMBER, Membership, Stamp, Starts, Value};
pub use event::{Event, Line};
pub use observation::{
    ArchiveSeen, CommittedRead, Fault, LeaderSeen, Note, Owned, Phase, ReplicaSeen, SagaAction,
    SagaStep, ServiceSeen, SizeSeen, Stage, Step, StreamStep, TopicSettings, TransactionStep,
    TrimCause, Trimmed,
};
pub use outcome::{Batch, Effect, Failure, Outcome, Polled};
pub use partition::{InvalidPartition, Partition};
pub use reader::{LINE_BYTES_MAX, ReadError, Reader};
pub use recorder::{Recorder, Recording, Session};
pub use start::{Expectation, FETCHES, GROUPS, LOG, Limits, Start, TAILS, VERSION};
pub use writer::Writer;
