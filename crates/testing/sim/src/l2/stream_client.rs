//! A client that appends to streams and reads them. It sends single requests, so that it can choose
//! deadlines that end during an append, and nodes that no longer lead.

use std::time::Duration;

use quipu_client::transport::Channel;
use quipu_proto::v1::streams_client::StreamsClient;
use quipu_proto::v1::{self, Effect};
use quipu_runtime::Rng;
use quipu_types::stream::{Expected, ID_HEADER};
use quipu_types::{NodeId, partition_for_key};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::broker_env::STORE;
use super::client_env::ClientEnv;
use super::network::{Network, TIMEOUT};
use super::plan::PARTITIONS;
use crate::commands::{one_in, pick};
use crate::l1::census::Event;

/// The streams that clients compete for.
const STREAMS: [&str; 3] = ["ann", "bob", "eve"];
const TIMEOUTS_MS: [u32; 4] = [2, 10, 200, 1_000];
const ATTEMPTS_MAX: usize = 5;
const PAUSE_MS: u64 = 80;

pub(super) struct StreamClient {
    env: ClientEnv,
    network: Network,
    rng: Rng,
    node: NodeId,
}

impl StreamClient {
    pub(super) fn new(env: ClientEnv, mut rng: Rng) -> Self {
        Self { network: Network::new(&env, &mut rng), node: env.any_node(&mut rng), env, rng }
    }

    /// Works until cancelled, and then until it has read and appended to every stream once more.
    pub(super) async fn work(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            sleep(Duration::from_millis(self.rng.below(PAUSE_MS))).await;
            let stream = pick(&mut self.rng, &STREAMS);
            let head = self.head(stream);
            let conditions = [
                Expected::Any,
                Expected::Exists,
                Expected::NoStream,
                Expected::Revision(head),
                Expected::Revision(head + 1),
            ];
            let expected = pick(&mut self.rng, &conditions);
            let from = pick(&mut self.rng, &[None, Some(head.saturating_sub(5))]);
            match self.rng.below(10) {
                0..4 => self.read(stream, from).await,
                // No later append overwrites this stream's slot.
                4 => self.append(&format!("{stream}-{head}"), Expected::NoStream).await,
                _ => self.append(stream, expected).await,
            };
        }
        for stream in STREAMS {
            while !(self.read(stream, Some(1)).await && self.append(stream, Expected::Any).await) {
                sleep(Duration::from_millis(PAUSE_MS)).await;
            }
        }
    }

    fn head(&self, stream: &str) -> u64 {
        self.env.broker_env.checker().stream(stream).head()
    }

    async fn call<T>(
        &self,
        send: impl AsyncFnOnce(StreamsClient<Channel>) -> tonic::Result<tonic::Response<T>>,
    ) -> Option<T> {
        let calling = async {
            let channel = self.network.clone().dial(self.node).await.ok()?;
            Some(send(StreamsClient::new(channel)).await.ok()?.into_inner())
        };
        timeout(TIMEOUT, Box::pin(calling)).await.ok()?
    }

    /// Returns whether the read succeeded.
    async fn read(&mut self, stream: &str, from: Option<u64>) -> bool {
        self.node = self.env.any_node(&mut self.rng);
        let request =
            v1::ReadStreamRequest { stream: Some(named(stream)), from, max: 0, timeout_ms: 500 };
        let before = self.head(stream);
        let response = self.call(async |mut it| it.read(request).await).await;
        let Some(response) = response.filter(|it| it.error.is_none()) else { return false };
        let is_valid =
            self.env.broker_env.checker().stream(stream).explains_read(before, from, &response);
        let what =
            format!("{stream} was at {before}, and a read from {from:?} finds {}", response.head);
        self.judge(is_valid, Event::StreamRead, what)
    }

    /// Returns whether the append was decided.
    async fn append(&mut self, stream: &str, expected: Expected) -> bool {
        let ids: Vec<_> =
            (0..=self.rng.below(3)).map(|_| self.rng.next_u64().to_string()).collect();
        self.env.broker_env.checker().stream(stream).open.insert(ids.clone(), expected);
        let mut may_be_stored = false;
        for _ in 0..ATTEMPTS_MAX {
            let request = v1::AppendStreamRequest {
                stream: Some(named(stream)),
                expected: Some(expected.into()),
                events: ids.iter().map(|id| event(id)).collect(),
                timeout_ms: pick(&mut self.rng, &TIMEOUTS_MS),
            };
            let before = self.head(stream);
            let response = self.call(async |mut it| it.append(request).await).await;
            let what =
                format!("{stream} was at {before}, and {ids:?} at {expected} gives {response:?}");
            let mut checker = self.env.broker_env.checker();
            let history = checker.stream(stream);
            match response.as_ref().map(|it| it.error.as_ref().map_or(Ok(it), Err)) {
                Some(Ok(ack)) => {
                    let is_valid =
                        history.explains_ack(&ids, ack) && (may_be_stored || !ack.is_duplicate);
                    let event = if ack.is_duplicate {
                        Event::StreamDuplicate
                    } else {
                        Event::StreamAppended
                    };
                    return self.judge(is_valid, event, what);
                }
                Some(Err(error)) if error.name == "STREAM_CONFLICT" => {
                    let actual = error.fields["actual"].parse().expect("it is a revision");
                    let is_valid = history.explains_conflict(before, &ids[0], expected, actual)
                        && (may_be_stored || history.open.remove(&ids).is_some());
                    return self.judge(is_valid, Event::StreamConflict, what);
                }
                Some(Err(error)) if error.effect() == Effect::None => {}
                Some(Err(_)) | None => may_be_stored = true,
            }
            if !may_be_stored || one_in(&mut self.rng, 2) {
                self.node = self.env.any_node(&mut self.rng);
            }
        }
        false
    }

    fn judge(&self, is_valid: bool, event: Event, what: String) -> bool {
        let context = &self.env.cluster_env.context;
        context.count(event, format_args!("{what}"));
        context.expect(is_valid.then_some(()).ok_or(what));
        is_valid
    }
}

fn named(stream: &str) -> v1::StreamRef {
    let partition = partition_for_key(stream.as_bytes(), PARTITIONS);
    v1::StreamRef { topic_id: STORE.to_bytes().to_vec().into(), partition, name: stream.to_owned() }
}

fn event(id: &str) -> v1::NewStreamEvent {
    let header = v1::RecordHeader { name: ID_HEADER.to_owned(), value: Some(id.to_owned().into()) };
    v1::NewStreamEvent { value: header.value.clone(), headers: vec![header] }
}
