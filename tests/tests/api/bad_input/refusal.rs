//! Classification of server responses.

use std::fmt;

use prost::Message;
use quipu_proto::v1;
use tonic::{Code, Status};

/// A successful response, or the reason for the failure.
pub(crate) type Reply<T> = Result<T, Refusal>;

/// The reason why a call failed.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// A typed error, from the response or from the details of a gRPC status.
    Typed(Box<v1::Error>),
    /// A plain gRPC status without a typed error.
    Grpc(Code, String),
}

impl Refusal {
    /// The stable code as text, if it is typed.
    pub(crate) fn code(&self) -> &str {
        match self {
            Self::Typed(error) => &error.code,
            Self::Grpc(..) => "",
        }
    }

    /// A field of the error.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        match self {
            Self::Typed(error) => error.fields.get(name).map(String::as_str),
            Self::Grpc(..) => None,
        }
    }

    /// Whether the error is transient and had no effect, so that the call may succeed later. Such
    /// errors come from an election or from a partition that is being opened. On a busy machine
    /// they can occur at any time.
    pub(crate) fn is_transient(&self) -> bool {
        const PASSING: [&str; 6] = ["QP2002", "QP2006", "QP2009", "QP3001", "QP3003", "QP3005"];
        match self {
            Self::Typed(error) => {
                PASSING.contains(&error.code.as_str())
                    && error.effect == i32::from(v1::Effect::None)
            }
            Self::Grpc(..) => false,
        }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        match v1::Error::decode(status.details()) {
            Ok(error) if !error.code.is_empty() => Self::Typed(Box::new(error)),
            _ => Self::Grpc(status.code(), status.message().to_owned()),
        }
    }
}

impl From<v1::Error> for Refusal {
    fn from(error: v1::Error) -> Self {
        Self::Typed(Box::new(error))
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
            Some(error) => Err(error.into()),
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
    TransferLeaderResponse
}

/// Returns the single item of a response to a request for one item.
pub(crate) fn only<T: Answer>(items: Vec<T>) -> Reply<T> {
    let count = items.len();
    match <[T; 1]>::try_from(items) {
        Ok([item]) => item.reply(),
        Err(_) => Err(Refusal::Grpc(Code::Unknown, format!("{count} items for a request of one"))),
    }
}
