//! Classification of server responses.

use std::fmt;

use prost::Message;
use quipu_proto::v1;
use tonic::{Code, Response, Status};

/// A successful response, or the reason for the failure.
pub(crate) type Reply<T> = Result<T, Refusal>;

/// The reason why a call failed.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// A typed error, from the response or from the details of a gRPC status.
    Typed(Box<v1::Error>),
    /// A plain gRPC status without a typed error.
    Grpc(Code, String),
    /// The stream ended without an error.
    Ended,
    /// No response arrived in time.
    Silent(String),
}

impl Refusal {
    fn typed(&self) -> Option<&v1::Error> {
        if let Self::Typed(error) = self { Some(error) } else { None }
    }

    /// Whether another node is the leader or the coordinator.
    pub(crate) fn is_redirect(&self) -> bool {
        self.typed().is_some_and(|error| error.code == "QP2001")
    }

    /// The node to which the call was redirected, if the responding node knows it.
    pub(crate) fn redirected_to(&self) -> Option<u64> {
        self.typed().filter(|_| self.is_redirect())?.retry?.node_id
    }

    /// A field of the error.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.typed()?.fields.get(name).map(String::as_str)
    }

    /// Whether the call had no effect and may succeed later. Such errors come from an election or
    /// from a partition that is being opened. On a busy machine they can occur at any time.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_one_of(&["QP2002", "QP2006", "QP2009", "QP3001", "QP3003", "QP3005"])
    }

    /// The same for a call to a group, whose coordinator may also be another node.
    pub(crate) fn is_transient_for_group(&self) -> bool {
        self.is_one_of(&["QP2001", "QP2002", "QP2006", "QP2009", "QP3003", "QP3005"])
    }

    fn is_one_of(&self, codes: &[&str]) -> bool {
        let none = i32::from(v1::Effect::None);
        self.typed().is_some_and(|it| codes.contains(&it.code.as_str()) && it.effect == none)
    }
}

impl std::error::Error for Refusal {}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        match v1::Error::decode(status.details()) {
            Ok(error) if !error.code.is_empty() => Self::Typed(Box::new(error)),
            _ => Self::Grpc(status.code(), status.message().to_owned()),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Typed(error) => {
                write!(f, "{} {}: {}", error.code, error.name, error.message)?;
                write!(f, " (effect {}, fields {:?})", error.effect, error.fields)
            }
            Self::Grpc(code, message) => write!(f, "gRPC {code:?}: {message}"),
            Self::Ended => f.write_str("the stream ended without an error"),
            Self::Silent(reason) => write!(f, "no response: {reason}"),
        }
    }
}

/// A response that may contain an error.
pub(crate) trait Answer: Sized {
    /// Removes and returns the error.
    fn take_error(&mut self) -> Option<v1::Error>;

    /// Returns the response, or the error that it contains.
    fn reply(mut self) -> Reply<Self> {
        match self.take_error() {
            Some(error) => Err(Refusal::Typed(Box::new(error))),
            None => Ok(self),
        }
    }
}

macro_rules! answers {
    ($($name:ident)+) => {
        $(impl Answer for v1::$name {
            fn take_error(&mut self) -> Option<v1::Error> {
                self.error.take()
            }
        })+
    };
}

answers! {
    ProduceResponse ProduceResult FetchResponse FetchedPartition OffsetAnswer InitProducerResponse
    CreateTopicResponse DeleteTopicResponse AlterTopicResponse AddPartitionsResponse
    TopicDescription TopicMetadata DeleteRecordsResult PartitionChecksumResponse
    TransferLeaderResponse JoinResponse CommitOffsetsResponse CommitResult FetchOffsetsResponse
    DescribeGroupResponse ResetOffsetsResponse DeleteGroupResponse
}

/// Converts the result of a unary call to a `Reply`, extracting any error in the response.
pub(crate) fn settle<T: Answer>(outcome: Result<Response<T>, Status>) -> Reply<T> {
    outcome?.into_inner().reply()
}

/// Returns the single item of a response to a request for one item.
pub(crate) fn only<T: Answer>(items: Vec<T>) -> Reply<T> {
    let count = items.len();
    match <[T; 1]>::try_from(items) {
        Ok([item]) => item.reply(),
        Err(_) => Err(Refusal::Grpc(Code::Unknown, format!("{count} items for a request of one"))),
    }
}
