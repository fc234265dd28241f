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
    /// The coordinator to which the call was redirected, if the responding node knows it.
    pub(crate) fn coordinator(&self) -> Option<u64> {
        match self {
            Self::Typed(error) if error.code == "QP2001" => error.retry.and_then(|it| it.node_id),
            Self::Typed(_) | Self::Grpc(..) | Self::Ended | Self::Silent(_) => None,
        }
    }

    /// Whether the error is transient and had no effect, so that the call may succeed later or on
    /// another node: a different coordinator, an election, or a partition that is being opened.
    pub(crate) fn is_transient(&self) -> bool {
        const PASSING: [&str; 6] = ["QP2001", "QP2002", "QP2006", "QP2009", "QP3003", "QP3005"];
        match self {
            Self::Typed(error) => {
                PASSING.contains(&error.code.as_str())
                    && error.effect == i32::from(v1::Effect::None)
            }
            Self::Grpc(..) | Self::Ended | Self::Silent(_) => false,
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
            Self::Ended => f.write_str("the stream ended without an error"),
            Self::Silent(words) => write!(f, "no response: {words}"),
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
    JoinResponse CommitOffsetsResponse CommitResult FetchOffsetsResponse DescribeGroupResponse
    ResetOffsetsResponse DeleteGroupResponse CreateTopicResponse
}

/// Converts the result of a unary call to a `Reply`, extracting any error in the response.
pub(crate) fn settle<T: Answer>(outcome: Result<Response<T>, Status>) -> Reply<T> {
    outcome.map_err(Refusal::from)?.into_inner().reply()
}
