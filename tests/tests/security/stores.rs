//! Single calls to a store: bad input, plain produce, audit records and quotas. `access/walk.rs`
//! tests which rules each call needs.

use anyhow::{Result, ensure};
use quipu_audit::Kind;
use quipu_client::Policy;
use quipu_kafka_wire::KafkaError;
use quipu_proto::v1;
use quipu_types::TimestampMs;
use quipu_types::dead_letters::REDRIVE_COUNT;
use quipu_types::record::{BatchBuilder, Codec, Record, RecordHeader};

use super::Site;
use super::access::kafka::log_in;
use super::audit::recording::{ranges, records_of};
use super::connection::{Connection, denied, refused};
use super::quotas::{limit, start};
use super::requests::{self, append, delete_stream, get_label, read_stream, request_stream};
use crate::kafka::requests as kafka;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_calls_are_checked_recorded_and_charged() -> Result<()> {
    let site = start().await?;
    cases! {
        site;
        an_invalid_call_stores_nothing
        an_append_needs_the_approval_and_the_schema_of_its_topic
        only_redriven_records_are_produced_and_they_belong_to_no_stream
        an_event_has_its_first_writer_as_its_author
        a_starter_sends_only_its_subjects_and_reads_only_its_own_labels
        a_requester_uses_up_neither_the_ids_nor_the_allowance_of_another
        appends_reads_and_deletions_are_recorded
        a_large_event_is_read_alone_and_charged_in_both_directions
    }
    site.end();
    Ok(())
}

/// A new user creates a store of its name with two partitions, and may append and read. Returns
/// a stream of partition 0.
async fn store(
    site: &Site,
    name: &str,
    settings: &[(&str, &str)],
) -> Result<(Connection, v1::StreamRef)> {
    let rules = ["create", "publish", "subscribe"].map(|action| format!("{action}:{name}"));
    let user = site.user(name, &rules.each_ref().map(String::as_str), &[]).await?;
    let config =
        settings.iter().chain(&[("streams", "on")]).map(|it| (it.0.into(), it.1.into())).collect();
    user.call(v1::CreateTopicRequest { partitions: 2, config, ..requests::create(name) }).await?;
    let id = user.call(requests::metadata(name)).await?.topics.remove(0).topic_id;
    Ok((user, requests::stream(&id, "foobar")))
}

fn sized(stream: &v1::StreamRef, id: &str, bytes: usize) -> v1::AppendStreamRequest {
    let mut request = append(stream, &[id]);
    request.events[0].value = Some(vec![7; bytes].into());
    request
}

async fn an_invalid_call_stores_nothing(site: &Site) -> Result<()> {
    let ((_, stream), admin) = (store(site, "cases", &[]).await?, site.as_admin(1).await?);
    for (wrong, code) in [
        (requests::stream(&stream.topic_id, ""), "INVALID_STREAM"),
        (requests::stream(&stream.topic_id, &"x".repeat(201)), "INVALID_STREAM"),
        (v1::StreamRef { partition: 1, ..stream.clone() }, "INVALID_STREAM"),
        (v1::StreamRef { partition: u32::MAX, ..stream.clone() }, "UNKNOWN_PARTITION"),
        (requests::stream(&site.topic("plain").await?, "a"), "NOT_A_STORE"),
        (requests::stream(&vec![9; 16].into(), "a"), "UNKNOWN_TOPIC_ID"),
        (requests::stream(&"short".into(), "a"), "MALFORMED"),
    ] {
        refused(admin.call(append(&wrong, &["1"])).await, code)?;
        refused(admin.call(read_stream(&wrong)).await, code)?;
        refused(admin.call(delete_stream(&wrong)).await, code)?;
        refused(admin.call(request_stream(&wrong, "start")).await, code)?;
        refused(admin.call(get_label(&wrong)).await, code)?;
    }
    let with_headers = |name: &str, count| {
        let mut request = append(&stream, &["1", "2"]);
        request.events[1]
            .headers
            .extend(vec![v1::RecordHeader { name: name.into(), value: None }; count]);
        request
    };
    for (request, code) in [
        (<_>::default(), "MALFORMED"),
        (append(&stream, &[]), "INVALID_APPEND"),
        (append(&stream, &["1", ""]), "INVALID_APPEND"),
        (append(&stream, &["1", "1"]), "INVALID_APPEND"),
        (with_headers("quipu-deleted", 1), "INVALID_APPEND"),
        (with_headers("quipu-author", 1), "INVALID_APPEND"),
        (with_headers("many", 65_535), "RECORD_TOO_LARGE"),
        (sized(&stream, "1", 1 << 20), "RECORD_TOO_LARGE"),
        (sized(&stream, "1", 9 << 20), "RECORD_TOO_LARGE"),
    ] {
        let refusal = refused(admin.call(request).await, code)?;
        ensure!(refusal.error.effect() == v1::Effect::None, "{refusal:?}");
    }
    let first = admin.call(append(&stream, &["1"])).await?;
    ensure!((first.offset, first.is_duplicate) == (0, false), "{first:?}");
    Ok(())
}

async fn an_append_needs_the_approval_and_the_schema_of_its_topic(site: &Site) -> Result<()> {
    site.client.admin().set_policy(Policy::new("deeds").set("require-ticket", "true")).await?;
    for (name, code) in [("deeds", "TOPIC_NOT_APPROVED"), ("forms", "INVALID_RECORD")] {
        let (user, stream) = store(site, name, &[("schema-validation", "id")]).await?;
        refused(user.call(append(&stream, &["1"])).await, code)?;
        ensure!(user.call(read_stream(&stream)).await?.head == 0);
    }
    Ok(())
}

async fn only_redriven_records_are_produced_and_they_belong_to_no_stream(
    site: &Site,
) -> Result<()> {
    let (user, stream) = store(site, "mail", &[]).await?;
    refused(user.call(requests::produce(&[&stream.topic_id])).await, "STREAMS_ONLY")?;
    let mut port = log_in(site, "mail", &site.token("mail").await?).await?;
    let copy = ["ce_id", REDRIVE_COUNT];
    for codec in [Codec::None, Codec::Lz4] {
        for (last, expected) in [
            (["ce_id", "other"], KafkaError::PolicyViolation),
            ([REDRIVE_COUNT, "quipu-revision"], KafkaError::PolicyViolation),
            ([REDRIVE_COUNT, "quipu-author"], KafkaError::PolicyViolation),
            (copy, KafkaError::None),
        ] {
            let mut builder = BatchBuilder::new(TimestampMs::new(0));
            for names in [copy, last] {
                let headers = names.map(|it| RecordHeader::new(it, Some("1".into())));
                let (key, value) = (Some(stream.name.clone().into()), Some(vec![7; 500].into()));
                builder.push(&Record {
                    key,
                    value,
                    headers: headers.into(),
                    ..Record::default()
                })?;
            }
            let batch = quipu_compression::finish(builder, codec)?.bytes().to_vec();
            let result =
                kafka::produce(&mut port, kafka::produce_request("mail", Some(batch))).await?;
            ensure!(result.error_code == expected, "{codec}, {last:?}: {result:?}");
        }
    }
    let first = user.call(append(&stream, &["1"])).await?;
    ensure!((first.first_revision, first.offset) == (1, 4), "{first:?}");
    Ok(())
}

async fn an_event_has_its_first_writer_as_its_author(site: &Site) -> Result<()> {
    let (user, stream) = store(site, "notes", &[]).await?;
    let replica = site.user("replica", &["publish:notes"], &[]).await?;
    user.call(append(&stream, &["1"])).await?;
    ensure!(replica.call(append(&stream, &["1"])).await?.is_duplicate);
    replica.call(append(&stream, &["2"])).await?;

    let page = site.client.streams().read_all("notes", &stream.name, 1).await?;
    let authors = Vec::from_iter(page.events.iter().map(|event| event.author()));
    ensure!(authors == [Some("notes"), Some("replica")], "{authors:?}");
    Ok(())
}

async fn a_starter_sends_only_its_subjects_and_reads_only_its_own_labels(
    site: &Site,
) -> Result<()> {
    let (_, stream) = store(site, "orders", &[]).await?;
    let starter = site.user("shop", &["request:orders/start"], &[]).await?;
    let rival = site.user("rival", &["request:orders/start"], &[]).await?;
    ensure!(starter.call(get_label(&stream)).await?.head == 0);
    starter.call(request_stream(&stream, "start")).await?;

    denied(starter.call(request_stream(&stream, "cancel")).await, "request:orders/cancel")?;
    denied(starter.call(append(&stream, &["2"])).await, "publish:orders")?;
    denied(starter.call(read_stream(&stream)).await, "subscribe:orders")?;
    refused(rival.call(request_stream(&stream, "start")).await, "STREAM_CONFLICT")?;
    denied(rival.call(get_label(&stream)).await, "subscribe:orders")?;

    let own = starter.call(get_label(&stream)).await?;
    ensure!(own.head == 1 && own.label().starts_with("open "), "{own:?}");
    ensure!(ranges(&records_of(site, "shop", Kind::Publish).await?) == [(0, 1)]);
    Ok(())
}

async fn a_requester_uses_up_neither_the_ids_nor_the_allowance_of_another(
    site: &Site,
) -> Result<()> {
    let (worker, stream) = store(site, "trips", &[]).await?;
    worker.call(request_stream(&stream, "start")).await?;
    for name in ["traveller", "agent"] {
        let sender = site.user(name, &["request:trips/cancel"], &[]).await?;
        sender.call(request_stream(&stream, "cancel")).await?;

        let last = site.client.streams().last("trips", &stream.name).await?.events.remove(0);
        ensure!(last.author() == Some(name), "{last:?}");
        ensure!(last.header_text("quipu-request") == Some("1"), "{last:?}");
    }
    Ok(())
}

async fn appends_reads_and_deletions_are_recorded(site: &Site) -> Result<()> {
    let (user, stream) = store(site, "bills", &[]).await?;
    user.call(append(&stream, &["1", "2"])).await?;
    user.call(v1::ReadStreamRequest { from: None, ..read_stream(&stream) }).await?;
    site.user("eraser", &["delete:bills"], &[]).await?.call(delete_stream(&stream)).await?;
    ensure!(ranges(&records_of(site, "bills", Kind::Publish).await?) == [(0, 2)]);
    ensure!(ranges(&records_of(site, "bills", Kind::Read).await?) == [(1, 2)]);
    let act = records_of(site, "eraser", Kind::Admin).await?.pop();
    let (operation, detail) = act.and_then(|it| it.operation.zip(it.detail)).unwrap_or_default();
    ensure!(operation == "DeleteStream", "{operation}");
    let hash: quipu_types::erasure::KeyHashes = serde_json::from_str(&detail)?;
    ensure!(hash.matches(stream.name.as_bytes()), "{detail}");
    Ok(())
}

async fn a_large_event_is_read_alone_and_charged_in_both_directions(site: &Site) -> Result<()> {
    let (user, stream) = store(site, "scans", &[("max-batch-bytes", "8MiB")]).await?;
    limit(site, "user:scans", "publish", 1_000).await?;
    user.call(sized(&stream, "1", 5 << 20)).await?;
    refused(user.call(append(&stream, &["2"])).await, "THROTTLED")?;
    let admin = site.as_admin(1).await?;
    admin.call(append(&stream, &["3"])).await?;
    limit(site, "user:scans", "fetch", 1_000).await?;
    for reader in [&admin, &user] {
        let page = reader.call(read_stream(&stream)).await?;
        ensure!((page.events.len(), page.head) == (1, 2));
    }
    refused(user.call(read_stream(&stream)).await.map(drop), "THROTTLED").map(drop)
}
