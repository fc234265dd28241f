//! Single calls of the service `Queues`: bad input, visibility, audit records, quotas and the end of
//! waits. `access/walk.rs` tests which rules each call needs.

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use quipu_audit::Kind;
use quipu_client::{NewRecord, Policy};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::IncrementalAlterConfigsRequest;
use quipu_proto::v1;
use quipu_proto::v1::revise_queue_request::Verb;
use quipu_proto::v1::settlement::Verdict;
use quipu_testkit::until;
use quipu_types::record::{Record, RecordHeader};
use tokio::time::timeout;

use super::access::kafka::log_in;
use super::audit::recording::{ranges, records_of};
use super::connection::{Connection, EXPIRED, Reply, denied, refused};
use super::quotas::{limit, noise, start};
use super::requests::{self, declare, queue_ref, receive, settle, wait_ready};
use super::secured::WAIT;
use super::{PROMPT, Site, now_ms};
use crate::kafka::requests as kafka;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_calls_are_checked_recorded_and_charged() -> Result<()> {
    let mut site = start().await?;
    cases! {
        site;
        an_invalid_change_or_a_dry_run_changes_nothing
        an_invalid_call_locks_and_settles_nothing
        an_invalid_call_of_an_operator_removes_nothing
        choosing_a_dead_letter_topic_needs_rights_on_it
        lists_show_only_what_is_allowed
        received_and_acked_offsets_are_recorded
        a_receive_is_throttled_before_it_locks_and_a_settle_never
        a_kafka_client_feeds_a_queue_and_cannot_compact_its_topic
    }
    Box::pin(waits_end_with_their_rule_their_token_or_the_node(&mut site)).await?;
    site.end();
    Ok(())
}

/// Creates a topic with one event, a queue, and a user that receives from it, all with this name.
async fn receiver(site: &Site, name: &str) -> Result<(Connection, v1::QueueRef)> {
    site.topic(name).await?;
    let user = site.user(name, &[&format!("subscribe:{name}")], &[]).await?;
    let queue = queue_ref(user.call(declare(name, name)).await?.queue);
    Ok((user, queue))
}

async fn next(user: &Connection, queue: &v1::QueueRef) -> Result<v1::LockedRecord> {
    let one = async || user.call(receive(queue)).await?.records.pop().context("no record");
    Box::pin(until("a ready record", WAIT, one)).await
}

fn list(topic: &str) -> v1::ListQueuesRequest {
    v1::ListQueuesRequest { topic: topic.into(), ..<_>::default() }
}

async fn an_invalid_change_or_a_dry_run_changes_nothing(site: &Site) -> Result<()> {
    receiver(site, "fees").await?;
    let admin = site.as_admin(1).await?;
    admin
        .call(v1::SetAliasRequest {
            name: "all".into(),
            topics: vec!["fees".into()],
            timeout_ms: 0,
        })
        .await?;
    let before = admin.call(list("")).await?;
    let with = |name, key: &str, value: &str| v1::DeclareQueueRequest {
        settings: [(key.into(), value.into())].into(),
        ..declare("fees", name)
    };
    let from =
        |start| v1::DeclareQueueRequest { start_offsets: [start].into(), ..declare("fees", "new") };
    for (request, code) in [
        (with("new", "lock", "13h"), "INVALID_QUEUE"),
        (with("fees", "order", "key"), "QUEUE_CONFLICT"),
        (from((0, 2)), "OFFSET_OUT_OF_RANGE"),
        (from((1, 0)), "UNKNOWN_PARTITION"),
        (declare("missing", "new"), "UNKNOWN_TOPIC"),
        (declare("all", "new"), "INVALID_ALIAS"),
        (declare("__audit", "new"), "TOPIC_PROTECTED"),
    ] {
        refused(admin.call(request).await, code)?;
    }
    ensure!(
        admin.call(v1::DeclareQueueRequest { validate_only: true, ..from((0, 1)) }).await?.is_new
    );
    let version = async || admin.call(requests::metadata("fees")).await.map(|it| it.version);
    // The audit log also changes the metadata from time to time.
    Box::pin(until("a declaration that writes nothing", WAIT, async || {
        let old = version().await?;
        ensure!(!admin.call(with("fees", "lock", "5s")).await?.is_new && version().await? == old);
        Ok(())
    }))
    .await?;
    ensure!(admin.call(list("")).await? == before);
    Ok(())
}

async fn an_invalid_call_locks_and_settles_nothing(site: &Site) -> Result<()> {
    let ((user, queue), admin) = (receiver(site, "fines").await?, site.as_admin(1).await?);
    for request in [
        v1::ReceiveRequest { queue: None, ..receive(&queue) },
        v1::ReceiveRequest { max_records: 0, ..receive(&queue) },
        v1::ReceiveRequest { max_records: u32::MAX, ..receive(&queue) },
        v1::ReceiveRequest { max_bytes: u32::MAX, ..receive(&queue) },
        v1::ReceiveRequest { receiver: "x".repeat(65), ..receive(&queue) },
    ] {
        refused(user.call(request).await, "MALFORMED")?;
    }
    let record = next(&user, &queue).await?;
    ensure!(record.deliveries == 1, "{record:?}");
    let ack = || settle(&queue, &record, Verdict::Ack);
    let too_long = Some(365 * 86_400_000 + 1);
    for (verdict, pause_ms, code) in
        [(99, None, "MALFORMED"), (Verdict::Defer.into(), too_long, "INVALID_DELAY")]
    {
        let mut request = ack();
        request.settlements.push(v1::Settlement { verdict, pause_ms, ..request.settlements[0] });
        refused(user.call(request).await, code)?;
    }
    // A hash from the log has 32 bytes.
    for (secret_bytes, due_ms, code) in
        [(32, 0, "MALFORMED"), (16, 0, "TOO_LATE"), (16, i64::MAX, "INVALID_DELAY")]
    {
        let topic_id = queue.topic_id.clone();
        let secret = vec![0_u8; secret_bytes].into();
        let cancel = v1::CancelDelayedRequest { topic_id, secret, due_ms, ..<_>::default() };
        refused(admin.call(cancel).await, code)?;
    }
    let cancel_range = v1::CancelRangeRequest {
        topic_id: queue.topic_id.clone(),
        end_offset: 1,
        ..<_>::default()
    };
    refused(admin.call(cancel_range).await, "INVALID_DELAY")?;
    ensure!(user.call(ack()).await?.outcomes == [v1::settle_response::Outcome::Done as i32]);
    admin
        .call(v1::DeleteQueueRequest {
            topic: "fines".into(),
            name: "fines".into(),
            ..<_>::default()
        })
        .await?;
    refused(user.call(ack()).await, "UNKNOWN_QUEUE").map(drop)
}

async fn an_invalid_call_of_an_operator_removes_nothing(site: &Site) -> Result<()> {
    let (user, reference) = receiver(site, "tolls").await?;
    let operator = site.user("warden", &["reset:tolls", "subscribe:tolls"], &[]).await?;
    let queue = || Some(reference.clone());

    let revise = |verb: Verb, offsets: &[u64]| v1::ReviseQueueRequest {
        queue: queue(),
        verb: verb.into(),
        offsets: offsets.to_vec(),
        ..<_>::default()
    };
    for (request, code) in [
        (revise(Verb::Unspecified, &[0]), "MALFORMED"),
        (revise(Verb::Drop, &[]), "MALFORMED"),
        (revise(Verb::Drop, &[0, 0]), "MALFORMED"),
        (revise(Verb::Drop, &[0, u64::MAX]), "OFFSET_OUT_OF_RANGE"),
        (v1::ReviseQueueRequest { partition: 1, ..revise(Verb::Drop, &[0]) }, "UNKNOWN_PARTITION"),
    ] {
        refused(operator.call(request).await, code)?;
    }
    denied(operator.call(revise(Verb::DeadLetter, &[0])).await, "join:tolls")?;

    let all = || v1::ListUnsettledRequest { queue: queue(), ..<_>::default() };
    for request in [
        v1::ListUnsettledRequest { start_offset: 9, end_offset: Some(1), ..all() },
        v1::ListUnsettledRequest { state: Some(99), ..all() },
    ] {
        refused(operator.call(request).await, "MALFORMED")?;
    }
    let purge = v1::PurgeQueueRequest { queue: queue(), end_offset: 2, ..<_>::default() };
    refused(operator.call(purge).await, "OFFSET_OUT_OF_RANGE")?;

    ensure!(!next(&user, &reference).await?.is_exhausted);
    Ok(())
}

async fn choosing_a_dead_letter_topic_needs_rights_on_it(site: &Site) -> Result<()> {
    site.topic("dues").await?;
    site.topic("vault").await?;
    let alias =
        v1::SetAliasRequest { name: "own.dlq".into(), topics: vec!["vault".into()], timeout_ms: 0 };
    site.as_admin(1).await?.call(alias).await?;
    let rules = ["subscribe:dues", "join:dues*", "reset:dues", "publish:own.*"];
    let user = site.user("dunner", &rules, &["publish:dues.dlq"]).await?;
    user.call(declare("dues", "dues")).await?;

    for (template, missing) in [
        ("payouts", Some("publish:payouts")),
        ("foreign.{1}.dlq", Some("publish:foreign.dues.dlq")),
        ("own.dlq", Some("publish:(a hidden topic)")),
        ("own.events", Some("join:quipu.dlq")),
        ("own.dlq.{topic}", None),
        ("{topic}.dlq", None),
        ("dues.dlq", None),
    ] {
        let settings = || [("dead-letters".to_owned(), template.to_owned())].into();
        let new = v1::DeclareQueueRequest { settings: settings(), ..declare("dues", "dues-new") };
        let alter = v1::AlterQueueRequest {
            topic: "dues".into(),
            name: "dues".into(),
            settings: settings(),
            ..<_>::default()
        };
        let before = user.call(list("dues")).await?.queues;
        if let Some(permission) = missing {
            denied(user.call(new).await, permission)?;
            denied(user.call(alter).await, permission)?;
            ensure!(user.call(list("dues")).await?.queues == before, "{template}");
        } else {
            user.call(new).await?;
            user.call(alter).await?;
        }
    }
    Ok(())
}

async fn lists_show_only_what_is_allowed(site: &Site) -> Result<()> {
    let ((user, own), admin) = (receiver(site, "cases").await?, site.as_admin(1).await?);
    site.topic("sealed").await?;
    for (topic, name) in [("cases", "other"), ("sealed", "cases"), ("cases", "cases")] {
        next(&admin, &queue_ref(admin.call(declare(topic, name)).await?.queue)).await?;
    }
    site.client.admin().set_policy(Policy::new("cases").set("retention-time", "2h")).await?;
    let publisher = site.user("filer", &["publish:cases"], &[]).await?;
    for (caller, listed, described) in
        [(&user, &["cases"][..], Some(own.queue_id)), (&publisher, &["cases", "other"], None)]
    {
        let queues = caller.call(list("")).await?.queues;
        ensure!(queues.iter().map(|it| &it.name).eq(listed), "{queues:?}");
        let states = caller.call(v1::DescribeQueuesRequest::default()).await?.partitions;
        ensure!(states.iter().map(|it| it.queue_id).eq(described), "{states:?}");
    }
    // The name that the caller may join does not open the queue with another id.
    let other = queue_ref(publisher.call(list("cases")).await?.queues.pop());
    let forged = v1::QueueRef { queue_id: other.queue_id, ..own };
    refused(user.call(receive(&forged)).await, "UNKNOWN_QUEUE").map(drop)
}

async fn received_and_acked_offsets_are_recorded(site: &Site) -> Result<()> {
    let (user, queue) = receiver(site, "bills").await?;
    site.publish("bills", "second").await?;
    let (first, second) = (next(&user, &queue).await?, next(&user, &queue).await?);
    let stale = v1::LockedRecord { lock: second.lock, ..first.clone() };
    for (record, verdict) in
        [(first, Verdict::Renew), (stale, Verdict::Ack), (second, Verdict::Ack)]
    {
        user.call(settle(&queue, &record, verdict)).await?;
    }
    let read = ranges(&records_of(site, "bills", Kind::Read).await?);
    ensure!(read.iter().flat_map(|(start, end)| *start..*end).eq([0, 1]), "{read:?}");
    let acked = records_of(site, "bills", Kind::Commit).await?;
    ensure!(ranges(&acked) == [(1, 2)] && acked[0].group.as_deref() == Some("bills"), "{acked:?}");
    Ok(())
}

async fn a_receive_is_throttled_before_it_locks_and_a_settle_never(site: &Site) -> Result<()> {
    let (user, queue) = receiver(site, "scans").await?;
    next(&user, &queue).await?;
    site.client.publish(NewRecord::new("scans", noise(100_000))).await?;
    site.publish("scans", "last").await?;
    limit(site, "user:scans", "fetch", 1).await?;
    let large = next(&user, &queue).await?;
    refused(user.call(receive(&queue)).await, "THROTTLED")?;
    limit(site, "user:scans", "requests", 1).await?;
    let renewals = (0..20).map(|_| user.call(settle(&queue, &large, Verdict::Renew)));
    ensure!(join_all(renewals).await.iter().all(Result::is_ok));
    let last = next(&site.as_admin(1).await?, &queue).await?;
    ensure!((last.offset, last.deliveries) == (2, 1), "{last:?}");
    Ok(())
}

async fn a_kafka_client_feeds_a_queue_and_cannot_compact_its_topic(site: &Site) -> Result<()> {
    let (user, queue) = receiver(site, "mail").await?;
    next(&user, &queue).await?;
    site.set_rules("mailer", &["publish:mail", "alter:mail", "delete:mail"], &[]).await?;
    let mut port = log_in(site, "mailer", &site.token("mailer").await?).await?;
    for due in [(now_ms() + 3_600_000).to_string(), "0".to_owned()] {
        let headers = vec![RecordHeader::new("quipu-due", Some(due.into()))];
        let batch = requests::batch_of(Record { headers, ..Record::default() });
        kafka::append(&mut port, "mail", batch.into()).await?;
    }
    let record = next(&user, &queue).await?;
    ensure!(record.offset == 2 && record.headers[0].value == Some("0".into()), "{record:?}");
    let resources = vec![kafka::change("mail", &[("cleanup.policy", 0, Some("compact"))])];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let result = port.call(1, request).await?.responses.remove(0);
    ensure!(result.error_code == KafkaError::InvalidConfig, "{result:?}");
    Ok(())
}

/// Starts more waits than a connection has turns for large responses, and then needs such a turn.
async fn waits<'a>(
    user: &'a Connection,
    queue: &v1::QueueRef,
) -> Result<LocalBoxFuture<'a, Vec<Reply<v1::WaitReadyResponse>>>> {
    let mut all = join_all((0..40).map(|_| user.call(wait_ready(queue, 30_000)))).boxed_local();
    let others = async {
        user.call(wait_ready(queue, 200)).await?;
        user.call(list("")).await
    };
    tokio::select! {
        biased;
        ended = &mut all => anyhow::bail!("{ended:?}"),
        listed = timeout(PROMPT, others) => listed??,
    };
    Ok(all)
}

async fn waits_end_with_their_rule_their_token_or_the_node(site: &mut Site) -> Result<()> {
    let (user, queue) = receiver(site, "idle").await?;
    next(&user, &queue).await?;
    let token = site.token("idle").await?;
    let (brief, admin) = (user.with_token(&token), site.as_admin(1).await?);
    let waiting = waits(&brief, &queue).await?;
    site.revoke(&token).await?;
    refused(timeout(PROMPT, waiting).await?.remove(0), EXPIRED)?;
    let waiting = waits(&user, &queue).await?;
    site.set_rules("idle", &[], &[]).await?;
    denied(timeout(PROMPT, waiting).await?.remove(0), "join:idle")?;
    let waiting = waits(&admin, &queue).await?;
    let (mut ended, stopped) = tokio::join!(waiting, site.secured.cluster.node(1).terminate(WAIT));
    ensure!(stopped?.success());
    refused(ended.remove(0), "STOPPING").map(drop)
}
