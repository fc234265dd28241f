//! The HTTP API and the console, with `curl` as the client.

mod access;
mod api;
mod bad_input;
mod changes;
pub(crate) mod curl;
mod flows;
mod history;
mod letters;
mod logins;
mod pages;
mod queues;
mod sample;
mod stores;
mod streams;
mod topics;
mod verdicts;
mod walk;

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic, Start};
use quipu_events::{Bus, Event, Nack, Service};
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};
use quipu_types::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::curl::Curl;
use self::{
    api::*, bad_input::*, changes::*, flows::*, letters::*, pages::*, queues::*, stores::*,
    streams::*, topics::*, walk::*,
};
use crate::cli::operator::Operator;
use crate::security::cases;

const WAIT: Duration = Duration::from_secs(60);
const AVRO: &str = r#"{"type":"record","name":"Fee","fields":[{"name":"amount","type":"int"}]}"#;

/// Three nodes without logins.
struct Plain {
    cluster: Cluster,
    client: Client,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_serves_the_api_even_if_the_advertised_addresses_are_unreachable() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let closed = Vec::from_iter(free_ports(3)?.iter().map(ToString::to_string));
    let open = cluster.nodes().iter().map(|it| it.client_address().to_string());
    let addresses = Vec::from_iter(closed.iter().cloned().zip(open));
    let real = Vec::from_iter(addresses.iter().map(|(from, to)| format!("{from}={to}"))).join(",");
    for (node, closed) in (1..).zip(closed) {
        cluster.node(node).set_flag(&format!("listeners.client-advertise={closed}"));
        cluster.node(node).set_flag(&format!("http.node-addresses={real}"));
        cluster.node(node).set_flag("http.origins=https://app.example");
    }
    let mut plain = Plain::start(cluster, addresses).await?;
    plain.topic("fees", 1, []).await?;
    the_documented_commands_work([1, 2, 3].map(|node| plain.at(node))).await?;
    cases! {
        plain;
        pages_of_the_api_have_each_record_once
        a_read_waits_and_skips_nothing_of_an_added_partition
        every_reading_route_can_return_the_exact_bytes
        acks_never_move_a_position_back
        a_group_starts_at_from_in_every_partition
        a_group_with_members_is_refused
        a_topic_is_created_on_first_use_and_may_be_created_again
        json_is_encoded_with_avro_and_decoded
        only_listed_origins_may_call_the_api
        a_bad_request_gets_its_problem_and_stores_nothing
        a_partly_stored_batch_has_a_result_for_each_record
        three_nodes_publish_receive_and_ack
        a_list_of_records_is_awaited_and_delayed_like_one_event
        only_the_holder_of_a_lock_causes_a_dead_letter
        waiting_callers_block_no_verdict_and_may_leave
        a_store_checks_revisions_and_drops_repeated_requests
        a_list_for_a_store_keeps_the_order_of_each_key
        a_forged_header_is_never_an_author
        any_node_stores_the_result_of_a_task_once
        a_stream_reports_a_trimmed_deleted_or_recreated_topic
    }
    Box::pin(a_stream_misses_nothing_when_its_node_or_a_leader_is_killed(&mut plain)).await?;
    plain.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_deletes_only_what_it_has_previewed() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let plain = Plain::start(Cluster::prepare(ClusterOptions::default())?, Vec::new()).await?;
    plain.topic("cases", 1, []).await?;
    cases! {
        plain;
        a_topic_is_changed_as_previewed
        a_preview_counts_the_records_that_are_lost
        a_group_is_changed_as_previewed
        only_the_previewed_transaction_is_aborted
        only_the_previewed_dead_letters_are_settled
        a_corrected_event_is_sent_once_for_its_group
        a_corrected_event_keeps_its_schema
        a_queue_is_changed_as_previewed
    }
    plain.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it requests every page of the console many times"]
async fn the_console_shows_and_changes_the_same_as_the_command() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut options = ClusterOptions::default();
    options.settings.push("storage.retention-interval=300ms".to_owned());
    options.settings.push("storage.checkpoint-interval=1s".to_owned());
    let mut cluster = Cluster::prepare(options)?;
    cluster.node(2).set_flag("console.name=<Staging>");
    cluster.node(2).set_flag("console.color=purple");
    cluster.node(3).set_flag("console.read-only=true");
    cluster.node(3).set_flag("http.url=https://ops.example/quipu");
    let plain = Plain::start(cluster, Vec::new()).await?;
    cases! {
        plain;
        the_trace_and_the_map_equal_the_command_and_the_catalogue
        figures_equal_those_of_the_command
        the_title_the_header_and_a_dialog_name_the_cluster
        paging_and_searching_yield_each_record_once
        every_route_checks_host_and_origin_and_follows_the_settings
        partitions_and_compatibility_change_as_previewed
        a_download_has_every_match_oldest_first
        a_replay_copies_the_previewed_records
        a_stream_is_the_same_in_the_command_and_in_the_timeline
        a_saga_opens_at_its_failed_step
        paused_instances_are_counted_and_repaired_as_previewed
        an_instance_is_started_signalled_and_retried_from_its_row
        one_dialog_retries_200_paused_instances
        a_claimed_user_is_never_shown_as_the_author
    }
    plain.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for several failed connections, and for paused nodes"]
async fn a_gateway_reports_the_nodes_that_it_cannot_reach() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let (first, closed) = (cluster.node(1).client_address(), free_ports(2)?);
    let wrong = format!("{first}={},absent:9192={}", closed[0], closed[1]);
    cluster.open_http()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let mut plain = Plain { client: cluster.client().await?, cluster };
    plain.topic("fees", 12, []).await?;
    plain.at(1).send("PUT", "/v1/topics/fees/queues/sms", "{}").await?.json(201)?;
    let third = plain.cluster.node(3);
    third.kill()?;
    third.set_flag(&format!("http.node-addresses={wrong}"));
    third.start()?;
    until("node 3 to name the setting", WAIT, async || {
        let seen = plain.client.admin().describe_cluster_at(NodeId::new(3)).await?;
        let named =
            seen.problems.iter().filter(|it| it.to_string().contains("http.node-addresses"));
        ensure!(named.count() == 1, "{:?}", seen.problems);
        let response = plain.at(3).post("/v1/topics/fees/queues/sms/receive", "{}").await?;
        response.is(200, "http.node-addresses").map(drop)
    })
    .await?;

    for node in [2, 3] {
        plain.cluster.node(node).pause()?;
    }
    plain.at(1).get("/findings").await?.is(200, "node 2")?;
    Ok(())
}

impl Plain {
    async fn start(mut cluster: Cluster, addresses: Vec<(String, String)>) -> Result<Self> {
        cluster.open_http()?;
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        let addresses = addresses.into_iter().collect();
        let builder = Client::builder(&cluster.url()).service("sms").node_addresses(addresses);
        Ok(Self { client: Box::pin(builder.connect()).await?, cluster })
    }

    fn at(&self, node: u64) -> Curl {
        Curl::new(self.cluster.http_url(node))
    }

    async fn quipu(&self, command: &str) -> Result<Value> {
        let args = Vec::from_iter(command.split(' ').chain(["-o", "json"]));
        Operator::of(&self.cluster)?.run(&args).await?.good()?.json()
    }

    /// Creates a topic that every node knows, with the values `{"n":NUMBER}` in its partitions in turn.
    async fn topic(
        &self,
        name: &str,
        partitions: u32,
        numbers: impl IntoIterator<Item = u32>,
    ) -> Result<()> {
        let admin = self.client.admin();
        let id = admin.create_topic(NewTopic::new(name).partitions(partitions)).await?.topic_id;
        for node in (1..=3).map(NodeId::new) {
            until(name, WAIT, async || {
                ensure!(admin.describe_topic_at(node, name).await?.topic_id == id);
                Ok(())
            })
            .await?;
        }
        self.publish(numbers.into_iter().map(|n| numbered(name, n).partition(n % partitions))).await
    }

    async fn publish(&self, records: impl IntoIterator<Item = NewRecord>) -> Result<()> {
        let producer = self.client.producer().compression(quipu_client::Codec::None).build()?;
        let mut deliveries = Vec::new();
        for record in records {
            deliveries.push(producer.enqueue(record).await?);
        }
        Ok(futures::future::try_join_all(deliveries).await.map(drop)?)
    }

    async fn values(&self, topic: &str) -> Result<Vec<String>> {
        let values = read_all(&self.client, topic).await?.into_iter().filter_map(|it| it.value);
        Ok(values.map(|it| String::from_utf8_lossy(&it).into_owned()).collect())
    }

    async fn positions(&self, group: &str) -> Result<Vec<u64>> {
        Ok(self.client.admin().fetch_offsets(group).await?.values().map(|it| it.offset).collect())
    }
}

fn numbered(topic: &str, n: u32) -> NewRecord {
    NewRecord::new(topic, format!(r#"{{"n":{n}}}"#))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// A string without its quotes, or any other value as JSON.
fn bare(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct Failing {
    error: String,
}

/// Publishes an event for each error to `TENANT.fees`, which the group `TENANT.sms` dead-letters.
async fn dead_letter(client: &Client, tenant: &str, errors: &[&str]) -> Result<()> {
    let bus = Bus::new(client.clone()).topic_prefix(&format!("{tenant}."));
    let (group, topic) = (format!("{tenant}.sms"), format!("{tenant}.fees"));
    for error in errors {
        bus.publish(Failing { error: (*error).to_owned() }).correlation_id("C-1").await?;
    }
    let end = read_all(client, &topic).await?.len() as u64;
    let handled = until("the dead letters", WAIT, async || {
        ensure!(client.admin().fetch_offsets(&group).await?.values().any(|it| it.offset == end));
        Ok(())
    });
    let service = Service::new(&bus).group(&group).start_at(Start::Earliest).concurrency(1);
    let service = service.on(async |it: Failing| Err::<(), _>(Nack::dead_letter(it.error)));
    Ok(Box::pin(service.dead_letters(format!("{topic}.dlq")).run_until(handled)).await?)
}
