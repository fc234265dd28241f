//! A connection to the Kafka port, on which a test sends requests or arbitrary bytes.

mod member;
mod transactions;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_kafka_wire::ApiRequest;
use quipu_kafka_wire::api::ApiVersionsRequest;
use quipu_tls::{ClientTls, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use member::GroupMember;
pub use transactions::{TransactionRequest, TransactionalProducer};

/// Timeout for a response, or for the node to close the connection.
const WAIT: Duration = Duration::from_secs(60);

/// A connection to the Kafka port. It checks that responses arrive in the order of their requests.
#[derive(Debug)]
pub struct KafkaConnection {
    socket: Stream<TcpStream>,
    /// The correlation id of the next request.
    next_id: i32,
}

impl KafkaConnection {
    /// Connects to a Kafka port.
    ///
    /// # Errors
    /// If the connection is refused.
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        Ok(Self { socket: Stream::plain(tcp(address).await?), next_id: 0 })
    }

    /// Connects to a Kafka port with TLS.
    ///
    /// # Errors
    /// If the connection is refused, or the handshake fails.
    pub async fn connect_tls(address: SocketAddr, tls: &ClientTls) -> Result<Self> {
        let host = address.ip().to_string();
        let socket = tcp(address).await?;
        let socket = Box::pin(tls.connect(socket, &host)).await?;
        Ok(Self { socket, next_id: 0 })
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// As [`Self::send`] and [`Self::receive`].
    pub async fn call<R: ApiRequest>(&mut self, version: i16, request: R) -> Result<R::Response> {
        let id = self.send(version, &request).await?;
        self.receive::<R>(version, id).await
    }

    /// Sends a request with the client id `test`, and returns its correlation id.
    ///
    /// # Errors
    /// If the connection is closed.
    pub async fn send(&mut self, version: i16, request: &impl ApiRequest) -> Result<i32> {
        let id = self.next_id;
        self.next_id += 1;
        self.write(&request.encode(version, id, Some("test")).into_bytes()).await?;
        Ok(id)
    }

    /// Reads the next response, which must be that of the request with the correlation id `id`.
    ///
    /// # Errors
    /// If the connection is closed, or the response is late, invalid or that of another request.
    pub async fn receive<R: ApiRequest>(&mut self, version: i16, id: i32) -> Result<R::Response> {
        let context = || format!("read the response to {}", R::API.name());
        let frame = self.read_frame().await.with_context(context)?;
        let (found, response) = R::decode_response(version, frame.into())?;
        ensure!(found == id, "the response has correlation id {found} instead of {id}");
        Ok(response)
    }

    /// Reads the next frame, and returns it without its length.
    ///
    /// # Errors
    /// If the connection is closed, or the frame is late.
    pub async fn read_frame(&mut self) -> Result<Vec<u8>> {
        let reading = async {
            let mut frame = vec![0; usize::try_from(self.socket.read_i32().await?)?];
            self.socket.read_exact(&mut frame).await?;
            Ok(frame)
        };
        timeout(WAIT, reading).await?
    }

    /// Sends arbitrary bytes.
    ///
    /// # Errors
    /// If the connection is closed.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.socket.write_all(bytes).await?;
        Ok(self.socket.flush().await?)
    }

    /// Closes the sending direction.
    ///
    /// # Errors
    /// If the connection is closed.
    pub async fn finish(&mut self) -> Result<()> {
        Ok(self.socket.shutdown().await?)
    }

    /// Checks that the node serves no further request. Unlike [`Self::closed`], this does not pass
    /// when a connection without a login only times out.
    ///
    /// # Errors
    /// As [`Self::closed`].
    pub async fn is_refused(mut self) -> Result<()> {
        // The write fails if the connection has been reset.
        let _ = self.send(0, &ApiVersionsRequest::default()).await;
        self.closed().await
    }

    /// Waits until the node closes the connection.
    ///
    /// # Errors
    /// If the node sends anything, or keeps the connection open.
    pub async fn closed(mut self) -> Result<()> {
        match timeout(WAIT, self.socket.read_u8()).await {
            Ok(Err(_)) => Ok(()),
            Ok(Ok(_)) => bail!("the node responded instead of closing the connection"),
            Err(_) => bail!("the connection is still open after {WAIT:?}"),
        }
    }
}

async fn tcp(address: SocketAddr) -> Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
