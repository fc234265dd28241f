//! Single gRPC calls with chosen credentials. Unlike Quipu's client, nothing here reconnects to
//! another node or asks for metadata first.

use std::fmt::{self, Debug};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use futures::channel::mpsc;
use prost::Message;
use quipu_client::Security;
use quipu_client::transport::CLAIMED_ADDRESS;
use quipu_proto::{Rpc, v1};
use quipu_testkit::until;
use quipu_tls::{ClientFiles, ClientTls, Connector};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use crate::security::secured::WAIT;

pub(super) const DENIED: &str = "DENIED";
pub(super) const EXPIRED: &str = "CREDENTIAL_EXPIRED";
pub(super) const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
/// Errors that an election on a busy machine can cause at any time.
const TRANSIENT: [&str; 4] =
    ["NOT_LEADER", "LEADER_UNKNOWN", "PARTITION_NOT_READY", "CONTROLLER_UNAVAILABLE"];

pub(super) type Reply<T> = Result<T, Refusal>;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Refusal {
    /// The gRPC status, which is `Ok` if the error was inside a response.
    pub(super) status: Code,
    /// Only its message is set if the status had no details.
    pub(super) error: Box<v1::Error>,
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let typed = v1::Error::decode(status.details()).ok().filter(|it| !it.code.is_empty());
        let plain = || v1::Error { message: status.to_string(), ..<_>::default() };
        Self { status: status.code(), error: typed.unwrap_or_else(plain).into() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.error.name, self.error.message)
    }
}

impl std::error::Error for Refusal {}

/// Checks that a call failed with the error of this name, and had no effect.
pub(super) fn refused<T: Debug>(reply: Reply<T>, name: &str) -> Result<Refusal> {
    match reply {
        Err(it) if it.error.name == name && it.error.effect() == v1::Effect::None => Ok(it),
        Err(other) => bail!("expected {name}, got {other:?}"),
        Ok(answer) => bail!("expected {name}, got {answer:?}"),
    }
}

/// Checks that a call was denied because the caller lacks this permission.
pub(super) fn denied<T: Debug>(reply: Reply<T>, permission: &str) -> Result<Refusal> {
    let refusal = refused(reply, DENIED).with_context(|| format!("without {permission}"))?;
    let named = refusal.error.fields.get("permission");
    ensure!(named.is_some_and(|it| it == permission), "expected {permission}: {refusal:?}");
    Ok(refusal)
}

/// Checks that an action was denied on a topic that the caller did not name and may not see.
pub(super) fn denied_unnamed<T: Debug>(reply: Reply<T>, action: &str) -> Result<Refusal> {
    denied(reply, &format!("{action}:(a hidden topic)"))
}

/// Decodes a response. An error of the request, or of any of its items, becomes the result.
pub(super) fn decoded<C: Rpc>(bytes: Bytes) -> Reply<C::Response> {
    let answer = C::Response::decode(bytes).map_err(|it| Status::data_loss(it.to_string()))?;
    match C::first_error(&answer).cloned() {
        Some(error) => Err(Refusal { status: Code::Ok, error: error.into() }),
        None => Ok(answer),
    }
}

/// One connection, and the `authorization` headers of its calls.
#[derive(Clone)]
pub(super) struct Connection {
    channel: Channel,
    authorization: Vec<String>,
    claimed_address: Option<String>,
}

impl Connection {
    pub(super) async fn with_tls(address: SocketAddr, security: Security) -> Result<Self> {
        let Security { ca, certificate, key, .. } = security;
        let files = ClientFiles { ca, trusts_system: false, certificate: certificate.zip(key) };
        let tls = Arc::new(ClientTls::load(files)?);
        Self::through(Connector::new(move || {
            let tls = Arc::clone(&tls);
            async move {
                let socket = quipu_tls::tcp(&address.to_string(), WAIT).await?;
                Box::pin(tls.connect(socket, "localhost")).await.map_err(std::io::Error::other)
            }
        }))
        .await
    }

    pub(super) async fn through(connector: Connector) -> Result<Self> {
        let endpoint = Endpoint::from_static("http://localhost");
        let channel = endpoint.connect_with_connector(connector).await?;
        Ok(Self { channel, authorization: Vec::new(), claimed_address: None })
    }

    pub(super) fn with_headers(&self, authorization: &[&str]) -> Self {
        Self { authorization: super::texts(authorization), ..self.clone() }
    }

    pub(super) fn claiming(&self, address: &str) -> Self {
        Self { claimed_address: Some(address.to_owned()), ..self.clone() }
    }

    pub(super) fn with_token(&self, token: &str) -> Self {
        self.with_headers(&[&format!("Bearer {token}")])
    }

    /// Makes a call with one request, and repeats it while the error is transient.
    pub(super) async fn call<C: Rpc>(&self, request: C) -> Reply<C::Response> {
        let settled = until(C::PATH, WAIT, async || {
            match self.call_raw(C::PATH, request.encode_to_vec()).await.and_then(decoded::<C>) {
                Err(refusal) if TRANSIENT.contains(&&*refusal.error.name) => Err(refusal.into()),
                reply => Ok(reply),
            }
        });
        Box::pin(settled).await.map_err(|error| Status::deadline_exceeded(error.to_string()))?
    }

    /// Makes one call with one encoded request, and returns the first response.
    pub(super) async fn call_raw(&self, path: &str, request: Vec<u8>) -> Reply<Bytes> {
        let mut stream = self.start(path, Some(request)).await?;
        stream.next_raw().await
    }

    /// Opens a stream, and waits until the node has accepted it.
    pub(super) async fn open<C: Rpc>(&self) -> Reply<Stream> {
        self.start(C::PATH, None).await
    }

    async fn start(&self, path: &str, only: Option<Vec<u8>>) -> Reply<Stream> {
        let (mut requests, receiver) = mpsc::channel(16);
        if let Some(request) = only {
            requests.try_send(request).expect("the channel is empty");
            requests.close_channel();
        }
        let mut request = tonic::Request::new(receiver);
        for value in &self.authorization {
            request.metadata_mut().append("authorization", value.parse().expect("it is ASCII"));
        }
        if let Some(address) = &self.claimed_address {
            request.metadata_mut().insert(CLAIMED_ADDRESS, address.parse().expect("it is ASCII"));
        }
        let mut grpc = tonic::client::Grpc::new(self.channel.clone())
            .max_decoding_message_size(quipu_types::limits::GRPC_MESSAGE_BYTES_MAX);
        let starting = async {
            grpc.ready().await.map_err(|error| Status::unavailable(format!("{error:?}")))?;
            grpc.streaming(request, path.parse().expect("the path is valid"), Encoded).await
        };
        Ok(Stream { requests, answers: bounded(Box::pin(starting)).await?.into_inner() })
    }
}

async fn bounded<T>(waiting: impl Future<Output = Result<T, Status>>) -> Reply<T> {
    let ended = tokio::time::timeout(WAIT, waiting).await;
    Ok(ended.map_err(|_| Status::deadline_exceeded("the node did not respond"))??)
}

/// An open stream.
#[derive(Debug)]
pub(super) struct Stream {
    requests: mpsc::Sender<Vec<u8>>,
    answers: Streaming<Bytes>,
}

impl Stream {
    pub(super) fn send(&mut self, request: &impl Rpc) -> Result<()> {
        Ok(self.requests.try_send(request.encode_to_vec())?)
    }

    pub(super) async fn next<C: Rpc>(&mut self) -> Reply<C::Response> {
        self.next_raw().await.and_then(decoded::<C>)
    }

    pub(super) async fn next_raw(&mut self) -> Reply<Bytes> {
        let next = bounded(self.answers.message()).await?;
        next.ok_or_else(|| Status::unknown("the stream ended without an error").into())
    }

    /// Skips responses until the stream, or a request on it, fails.
    pub(super) async fn failure<C: Rpc>(&mut self) -> Reply<()> {
        loop {
            self.next::<C>().await?;
        }
    }
}

/// The codec for messages that are already encoded.
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
