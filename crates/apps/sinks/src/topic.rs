//! Copies events, or a sample of them, to a topic of the same or another cluster.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_client::framework::{Held, SkipReason};
use quipu_client::{
    Client, Consumer, Error, ErrorCode, Message, NewRecord, Producer, Record, Result, Security,
    TokenSource, framework, partition_for_key,
};
use quipu_types::dead_letters::{REDRIVE_COUNT, REDRIVE_GROUP, origin};
use quipu_types::queue::{DUE_HEADER, TICKET_HEADER};
use quipu_types::stream::{DELETED_HEADER, STORE_HEADERS};

use crate::config::{ClusterConfig, Delayed, Sample, TopicConfig};
use crate::error::Cause;
use crate::source::{PAUSE_MIN, Source, next_batch};

/// The header with the position of a copy's original, such as `fees/3@17`.
const COPY_HEADER: &str = "quipu-copy";
/// The header with the topics in which a copy has been, each as `CLUSTER/TOPIC`, separated by spaces.
const PATH_HEADER: &str = "quipu-copy-path";
/// Headers that would make the readers of the target skip or misread a copy.
const OMITTED_HEADERS: [&str; 3] = [DELETED_HEADER, REDRIVE_GROUP, REDRIVE_COUNT];
/// Number of buckets into which keys are hashed for sampling. It is a prime, so that a sample is
/// independent of the keys' partitions.
const BUCKETS: u32 = 1_000_003;

pub(crate) struct Copier {
    client: Client,
    producer: Producer,
    target: Arc<str>,
    /// The target as a part of [`PATH_HEADER`].
    target_place: String,
    source_cluster: String,
    partitions: u32,
    sample: Option<Sample>,
    delayed: Option<Delayed>,
}

impl Copier {
    pub(crate) async fn open(config: &TopicConfig, source: &Source) -> Result<Self, Cause> {
        let TopicConfig { to, sample, delayed, cluster } = config;
        let client = match cluster {
            Some(cluster) => connect(cluster, source.client.service()).await?,
            None => source.client.clone(),
        };

        let invalid_target =
            |why| Cause::setting("to", format!("{to:?} is {why}; choose another topic"));
        if client.cluster_id() == source.client.cluster_id()
            && source.subscription.topics.contains(to)
        {
            return Err(invalid_target("also a source of the sink"));
        }

        let producer = client.producer().build()?;
        let partitions = producer.prepare(to).await?;
        if framework::topic(&client, to).await?.is_store {
            return Err(invalid_target("a store, whose streams must not get copies"));
        }
        Ok(Self {
            target_place: place_of(&client, to).await?,
            source_cluster: source.client.cluster_id().unwrap_or_default(),
            client,
            producer,
            target: to.as_str().into(),
            partitions,
            sample: *sample,
            delayed: *delayed,
        })
    }

    pub(crate) async fn run(
        &mut self,
        source: &Source,
        consumer: &mut Consumer,
    ) -> Result<(), Cause> {
        let target = self.client.clone();
        tokio::select! {
            // Check for a replaced target first. Copying fails in that case too, but its error
            // would restart the sink, which would then accept the new cluster as its target.
            biased;
            error = framework::cluster_replaced(&target) => Err(Cause::TargetReplaced(error)),
            result = Box::pin(self.copy_all(source, consumer)) => Ok(result?),
        }
    }

    async fn copy_all(&mut self, source: &Source, consumer: &mut Consumer) -> Result<()> {
        while !source.stop.is_cancelled() {
            let batch = next_batch(consumer).await?;
            let mut pause = PAUSE_MIN;
            let (mut pending, unselected): (VecDeque<_>, _) =
                batch.into_iter().partition(|it| source.selects(it) && self.selects(source, it));
            for message in &unselected {
                message.ack_later();
            }

            while !pending.is_empty() {
                drop_erased(source, &mut pending).await?;
                let Err(error) = self.copy(source, &mut pending).await else { break };
                let why = format!("cannot copy to {}: {error}", self.target);
                source.back_off(&mut pause, why).await?;
                // Do not retry the events of partitions that are moving to another member. That
                // member may already have copied later events, so our copies would be out of order.
                pending.retain(|it| !it.handle.is_leaving());
            }
            source.clear_failure();
        }
        Ok(())
    }

    /// Whether to copy an event. Otherwise it is counted.
    fn selects(&self, source: &Source, event: &Record) -> bool {
        let reason = if self.path_of(event).split(' ').any(|place| place == self.target_place) {
            SkipReason::Loop
        } else if !self.passes_filters(event) {
            SkipReason::Filtered
        } else {
            return true;
        };
        source.record_skip(event, reason);
        false
    }

    /// The topics in which an event has been, including its own.
    fn path_of(&self, event: &Record) -> String {
        let place = format!("{}/{}", self.source_cluster, event.topic);
        match event.header_text(PATH_HEADER) {
            Some(earlier) => format!("{earlier} {place}"),
            None => place,
        }
    }

    fn passes_filters(&self, event: &Record) -> bool {
        let offset = event.offset.to_be_bytes();
        let bucket = partition_for_key(event.key.as_deref().unwrap_or(&offset), BUCKETS);
        let percentile = 100.0 * f64::from(bucket) / f64::from(BUCKETS);
        let is_skipped = self.delayed == Some(Delayed::Skip) && is_delayed(event);
        !is_skipped && self.sample.is_none_or(|Sample(percent)| percentile < percent)
    }

    /// Leaves in `pending` the first event that failed and all later ones, even if they are stored.
    /// After the retry, the last copy of a key is therefore the copy of its last event.
    async fn copy(&mut self, source: &Source, pending: &mut VecDeque<Message>) -> Result<()> {
        self.partitions = self.producer.prepare(&self.target).await?;
        self.target_place = place_of(&self.client, &self.target).await?;
        // This follows the calls above, which wait while the target is down.
        drop_erased(source, pending).await?;

        let mut deliveries = Vec::new();
        for event in &*pending {
            if self.delayed.is_none() && is_delayed(event) {
                let why = "the event is delayed, and cancelling it would not cancel its copy: \
                           give the sink `delayed: copy` or `delayed: skip`";
                deliveries.push(Err(Error::invalid(why)));
                continue;
            }
            match self.producer.enqueue(self.copy_of(event)).await {
                Err(error) if !is_rejection(&error) => return Err(error),
                delivery => deliveries.push(delivery),
            }
        }

        for delivery in deliveries {
            let result = match delivery {
                Ok(delivery) => delivery.await,
                Err(rejection) => Err(rejection),
            };
            match result {
                Ok(_) => source.record_delivery(1),
                Err(error) if is_rejection(&error) => {
                    source.reject(&pending[0], "rejected", &error.to_string()).await?;
                }
                Err(error) => return Err(error),
            }
            pending.pop_front().expect("each delivery has its event").ack_later();
        }
        Ok(())
    }

    /// A copy gets the current time, so that retention keeps it until it is read.
    fn copy_of(&self, event: &Record) -> NewRecord {
        let Record { topic, partition, offset, key, value, mut headers, .. } = event.clone();
        let position = origin(&topic, partition, offset);
        // A chain keeps the first position, which also identifies the duplicates of earlier sinks.
        let origin = event.header_text(COPY_HEADER).map_or(position, str::to_owned);
        headers.retain(|header| ![COPY_HEADER, PATH_HEADER].contains(&header.key()));
        headers.retain(|header| !OMITTED_HEADERS.contains(&header.key()));
        headers.retain(|header| !STORE_HEADERS.contains(&header.key()));
        // Records without a key keep their order only if they stay together. A delayed record has
        // no order, and must be where its ticket cancels it.
        let is_hashed = key.is_some() || event.header(TICKET_HEADER).is_some();
        let partition = if is_hashed { None } else { Some(partition % self.partitions) };
        NewRecord { topic: self.target.clone(), partition, key, value, headers, timestamp: None }
            .header(COPY_HEADER, origin)
            .header(PATH_HEADER, self.path_of(event))
    }
}

/// The topic to which a name or an alias leads, as a part of [`PATH_HEADER`].
async fn place_of(client: &Client, name: &str) -> Result<String> {
    let topic = framework::topic(client, name).await?;
    Ok(format!("{}/{}", client.cluster_id().unwrap_or_default(), topic.name))
}

async fn drop_erased(source: &Source, pending: &mut VecDeque<Message>) -> Result<()> {
    let held: Vec<_> = pending.iter().map(Held::from).collect();
    let mut are_erased = source.skip_erased(&held).await?.into_iter();
    pending.retain(|_| are_erased.next() != Some(true));
    Ok(())
}

fn is_delayed(event: &Record) -> bool {
    event.header_text(DUE_HEADER).is_some()
}

/// Whether the event itself is the cause.
fn is_rejection(error: &Error) -> bool {
    use ErrorCode::{InvalidDelay, InvalidRecord, KeyRequired, RecordTooLarge};
    matches!(error, Error::Invalid(_))
        || matches!(error.code(), Some(InvalidDelay | InvalidRecord | KeyRequired | RecordTooLarge))
}

/// The credentials of the source cluster are never sent to another cluster.
async fn connect(cluster: &ClusterConfig, service: &str) -> Result<Client, Cause> {
    let security = Security {
        ca: cluster.tls_ca.clone(),
        certificate: cluster.tls_cert.clone(),
        key: cluster.tls_key.clone(),
        token: cluster.token_file.clone().map(TokenSource::File),
        ..Security::default()
    };
    let builder = Client::builder(&cluster.servers.expand("servers")?);
    Ok(builder.service(service).security(security).connect().await?)
}
