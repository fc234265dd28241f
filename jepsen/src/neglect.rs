//! Clients that request a lot of data and never read it, and clients that send only half of a
//! request. They run in a separate process (`chaos-service`), so that their own CPU use is not
//! mistaken for harm to other clients.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use futures::future::{join, join_all};
use quipu_proto::v1;
use quipu_proto::v1::cluster_client::ClusterClient;
use quipu_proto::v1::log_client::LogClient;
use quipu_types::limits::FETCH_RESPONSE_BYTES_MAX;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::workload::topic_names;

/// Requests per client: fetches of a whole partition (`FETCHES`) and metadata requests for all
/// topics (`METADATA_REQUESTS`).
const FETCHES: u64 = 60;
const METADATA_REQUESTS: usize = 8;
/// Pause between two new clients. The test is about their behaviour, not about a burst of
/// connections.
const PACE: Duration = Duration::from_millis(50);
/// The HTTP/2 window sizes of clients that never read: zero, or the protocol's default.
const WINDOWS: [u32; 2] = [0, 65_535];

/// Connects `count` clients of each kind from the address `from` to a node. The clients stay
/// connected until the node closes their connections.
///
/// # Errors
/// If the node is not serving.
pub async fn neglect(from: IpAddr, to: SocketAddr, count: usize) -> Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{to}"))?.local_address(Some(from));
    let (_, position) = first_partition(endpoint.connect().await?).await?;
    let (mut idle, mut halves) = (JoinSet::new(), Vec::new());
    for window in WINDOWS.iter().cycle().take(count) {
        let endpoint = endpoint.clone().initial_stream_window_size(*window);
        idle.spawn(ask(endpoint.connect().await?, position.clone()));
        halves.push(send_half(from, to).await?);
        tokio::time::sleep(PACE).await;
    }
    std::future::pending().await
}

/// Returns the leader of the partition with the most events, and a fetch position at the start of
/// that partition.
pub(crate) async fn first_partition(channel: Channel) -> Result<(u64, v1::FetchPosition)> {
    let names = topic_names().take(1).map(str::to_owned).collect();
    let request = v1::MetadataRequest { names, ..v1::MetadataRequest::default() };
    let answer = ClusterClient::new(channel).metadata(request).await?.into_inner();
    let topic =
        answer.topics.into_iter().next().context("the metadata response contains no topic")?;
    let leader = topic.partitions.first().and_then(|first| first.leader_node);
    let max_bytes = u32::try_from(FETCH_RESPONSE_BYTES_MAX)?;
    let position = v1::FetchPosition {
        topic_id: topic.topic_id,
        partition: 0,
        offset: 0,
        max_bytes,
        ..<_>::default()
    };
    Ok((leader.context("no leader")?, position))
}

/// Sends many requests and reads none of the responses. The connection still responds to pings.
async fn ask(channel: Channel, position: v1::FetchPosition) {
    let fetch = |request_id| v1::FetchRequest {
        request_id,
        max_wait_ms: 30_000,
        min_bytes: 1,
        max_bytes: position.max_bytes,
        positions: vec![position.clone()],
        rack: String::new(),
    };
    let fetches: Vec<v1::FetchRequest> = (1..=FETCHES).map(fetch).collect();
    let fetches = futures::stream::iter(fetches).chain(futures::stream::pending());
    let mut log = LogClient::new(channel.clone());
    let questions = (0..METADATA_REQUESTS).map(|_| {
        let mut cluster = ClusterClient::new(channel.clone());
        let request = v1::MetadataRequest { all_topics: true, ..v1::MetadataRequest::default() };
        async move { cluster.metadata(request).await }
    });
    let _unread = join(log.fetch(fetches), join_all(questions)).await;
    std::future::pending().await
}

/// Sends the start of an HTTP/2 call: the first 4 KiB of a 4 MiB message.
async fn send_half(from: IpAddr, to: SocketAddr) -> Result<TcpStream> {
    const HEADERS: [[&str; 2]; 6] = [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", "/quipu.v1.Log/Produce"],
        [":authority", "q"],
        ["content-type", "application/grpc"],
        ["te", "trailers"],
    ];
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length =
            u16::try_from(payload.len()).expect("the payload length fits in u16").to_be_bytes();
        [&[0, length[0], length[1], kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let text = |text: &str| {
        [&[u8::try_from(text.len()).expect("the text length fits in u8")][..], text.as_bytes()]
            .concat()
    };
    let headers = HEADERS.map(|[name, value]| [vec![0], text(name), text(value)].concat()).concat();
    let message = [&[0, 0, 0x40, 0, 0][..], &[1; 4 << 10]].concat();
    let bytes = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[]),
        frame(1, 4, 1, &headers),
        frame(0, 0, 1, &message),
    ];
    let socket = TcpSocket::new_v4()?;
    socket.bind((from, 0).into())?;
    let mut stream = socket.connect(to).await?;
    stream.write_all(&bytes.concat()).await?;
    Ok(stream)
}
