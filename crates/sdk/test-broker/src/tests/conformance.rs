//! One suite for the broker in memory and for a cluster of three processes. A case cannot find out
//! which of the two it runs on.

mod dead_letters;
mod groups;
mod labels;
mod queues;
mod records;
mod requests;
mod streams;
mod topics;
mod wire;

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use quipu_client::{
    Client, ClientBuilder, Consumer, ConsumerBuilder, ErrorCode, Message, NewRecord, NewTopic,
    ReaderBuilder, Record,
};
use quipu_testkit::SharedCluster;

use crate::MemoryBroker;

/// The deadline of each condition. A whole case may take three times as long.
const WAIT: Duration = Duration::from_secs(60);

/// Declares each case as two tests.
macro_rules! suite {
    ($($module:ident: [$($case:ident,)+])+) => {
        mod in_memory {
            $($(
                #[tokio::test(start_paused = true)]
                async fn $case() -> anyhow::Result<()> {
                    super::in_memory(super::$module::$case).await
                }
            )+)+
        }

        mod on_a_cluster {
            $($(
                #[tokio::test]
                #[ignore = "long: starts three processes to check the expectations of the suite"]
                async fn $case() -> anyhow::Result<()> {
                    super::on_a_cluster(super::$module::$case).await
                }
            )+)+
        }
    };
}

suite! {
    topics: [
        a_topic_is_described_with_its_partitions_and_settings,
        invalid_topics_are_rejected_with_their_codes,
        a_validated_topic_is_not_created,
        a_topic_grows_but_does_not_shrink,
        a_recreated_topic_is_empty,
    ]
    records: [
        records_are_read_as_published_in_every_codec,
        the_records_of_a_key_stay_in_order_in_one_partition,
        a_waiting_reader_receives_a_new_record,
        a_batch_above_the_fetch_size_is_read,
        a_replay_starts_and_ends_at_offsets_and_times,
        deleted_records_cannot_be_read,
        the_settings_of_a_topic_limit_its_records,
        the_leader_sets_the_timestamps_of_a_log_append_topic,
    ]
    wire: [
        a_repeated_batch_is_stored_once,
        gaps_and_old_epochs_of_a_producer_are_rejected,
        invalid_batches_are_rejected_with_their_codes,
        a_silent_member_loses_its_partitions,
    ]
    groups: [
        a_group_continues_after_its_last_commit,
        each_group_receives_every_record,
        members_share_the_partitions_and_take_over_from_each_other,
        a_group_reads_new_topics_and_new_partitions,
        a_group_can_start_at_the_end,
        a_group_that_starts_at_the_end_misses_no_topic_created_while_it_was_down,
        a_group_that_starts_at_the_end_misses_nothing_of_a_topic_created_again,
        a_reset_with_a_fence_delivers_records_again,
        the_positions_in_a_topic_are_deleted_unless_a_member_reads_it,
        an_instance_id_has_one_holder_and_survives_a_restart,
        invalid_requests_about_groups_are_rejected_with_their_codes,
    ]
    queues: [
        eight_receivers_share_one_partition,
        only_a_forced_trim_deletes_unsettled_records,
        an_invalid_delay_fails_alone_and_a_worker_shortens_a_pause,
        a_queue_gets_only_its_types_and_a_full_one_does_not_stop_it,
        a_stuck_key_blocks_no_other_and_then_arrives_in_order,
        delays_are_listed_revised_cancelled_and_purged,
        sixty_four_keys_keep_their_order_through_retries,
        a_delayed_record_is_not_early_blocks_no_other_and_can_be_cancelled,
        a_ticket_cancels_its_copies_under_each_partition_count,
        a_guessed_ticket_and_a_hash_from_the_log_cancel_nothing,
        waiting_until_handled_has_four_results,
        each_verdict_has_its_own_result,
        a_receiver_follows_a_reset_and_new_partitions_until_the_queue_is_deleted,
        a_deleted_queue_is_created_again_only_on_request,
        a_queue_keeps_its_settings_until_it_is_altered,
    ]
    labels: [
        each_condition_of_a_filter_selects_its_streams,
        a_stream_that_changes_during_a_listing_appears_once,
        invalid_listings_are_rejected,
        a_held_stream_is_not_trimmed_and_an_open_one_is_not_deleted,
        a_partly_trimmed_stream_has_expired_and_its_key_is_free_once_it_is_gone,
    ]
    requests: [
        a_stream_accepts_requests_from_its_start_until_it_closes,
        a_request_shares_its_id_with_no_append_and_no_other_subject,
        the_subjects_of_one_kind_use_one_allowance,
        an_invalid_request_is_rejected_without_effect,
    ]
    streams: [
        an_append_is_stored_only_if_the_stream_is_as_expected,
        a_stream_stores_each_id_once,
        concurrent_appends_each_get_their_own_result,
        a_long_stream_is_read_in_pages,
        a_deleted_stream_stays_in_its_topic,
        trimmed_history_is_reported_until_the_stream_no_longer_exists,
        a_store_accepts_published_and_redriven_records_but_no_batches,
        a_copy_reaches_only_the_readers_that_it_is_for,
        the_original_of_a_copy_is_an_event_of_the_same_store,
        invalid_calls_for_streams_are_rejected_without_effect,
        a_client_follows_a_store_that_is_created_again,
    ]
    dead_letters: [
        a_failed_event_is_retried_before_the_next_of_its_key,
        a_dead_letter_is_stored_redriven_and_settled,
        an_event_at_the_limit_of_its_topic_is_redriven,
    ]
}

async fn in_memory(case: impl AsyncFnOnce(&Fixture) -> Result<()>) -> Result<()> {
    run(case, MemoryBroker::new().client_builder(), "fees", "sms").await
}

async fn on_a_cluster(case: impl AsyncFnOnce(&Fixture) -> Result<()>) -> Result<()> {
    let cluster = Box::pin(SharedCluster::join()).await?;
    run(case, Client::builder(&cluster.url()), cluster.topic(), cluster.group()).await
}

async fn run(
    case: impl AsyncFnOnce(&Fixture) -> Result<()>,
    builder: ClientBuilder,
    topic: &str,
    group: &str,
) -> Result<()> {
    let client = Box::pin(builder.clone().service("conformance").connect()).await?;
    let fixture = Fixture { builder, client, topic: topic.to_owned(), group: group.to_owned() };
    tokio::time::timeout(3 * WAIT, Box::pin(case(&fixture))).await.context("the case timed out")?
}

/// A client, and the names that a case may use, also as prefixes.
struct Fixture {
    builder: ClientBuilder,
    client: Client,
    topic: String,
    group: String,
}

impl Fixture {
    fn new_topic(&self) -> NewTopic {
        NewTopic::new(&self.topic)
    }

    async fn create(&self, partitions: u32) -> Result<()> {
        self.client.admin().create_topic(self.new_topic().partitions(partitions)).await?;
        Ok(())
    }

    fn record(&self, value: &str) -> NewRecord {
        NewRecord::new(self.topic.as_str(), value.to_owned())
    }

    /// Publishes each value in its own batch.
    async fn publish(&self, partition: u32, values: &[&str]) -> Result<()> {
        for value in values {
            self.client.publish(self.record(value).partition(partition)).await?;
        }
        Ok(())
    }

    fn replay(&self) -> ReaderBuilder {
        self.client.replay(&self.topic)
    }

    fn subscribe(&self) -> ConsumerBuilder {
        self.client.subscribe([&self.topic]).group(&self.group)
    }
}

async fn read(reader: ReaderBuilder) -> quipu_client::Result<Vec<Record>> {
    reader.open().await?.try_collect().await
}

async fn values(reader: ReaderBuilder) -> quipu_client::Result<Vec<String>> {
    Ok(read(reader).await?.iter().map(value).collect())
}

fn value(record: &Record) -> String {
    String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned()
}

async fn next(consumer: &mut Consumer) -> Result<Message> {
    Ok(consumer.next().await.context("the consumer ended")??)
}

/// Acknowledges the next message, and returns its value when the position is committed.
async fn process(consumer: &mut Consumer) -> Result<String> {
    let message = next(consumer).await?;
    message.ack().await?;
    Ok(value(&message))
}

#[track_caller]
fn assert_fails<T: Debug>(result: quipu_client::Result<T>, code: ErrorCode) {
    let error = result.expect_err(code.name());
    assert_eq!(error.code(), Some(code), "{error}");
}
