//! Publishing and reading under `/v1`.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_testkit::until;
use serde_json::json;

use super::streams::Events;
use super::{AVRO, Curl, Plain, WAIT, bare, items, numbered, sorted};

/// Needs the empty topic `fees`.
pub(super) async fn the_documented_commands_work([one, two, three]: [Curl; 3]) -> Result<()> {
    let mut live = Events::open(&two, "fees").await?;
    let (received, published) = tokio::try_join!(
        three.post("/v1/groups/sms/receive?topic=fees&wait=30s", ""),
        one.post("/v1/topics/fees/events", r#"{"amount":120}"#)
    )?;
    ensure!(published.json(200)? == json!({"topic": "fees", "partition": 0, "offset": 0}));
    let record = &received.json(200)?["records"][0];
    ensure!(record["value"]["amount"] == 120 && live.next().await?["value"] == record["value"]);
    one.post("/v1/groups/sms/acks", &json!({"ack": [record["ack"]]}).to_string())
        .await?
        .is(204, "")?;
    two.post("/v1/groups/sms/receive?topic=fees&wait=50ms", "")
        .await?
        .is(200, r#"{"records":[]}"#)?;

    three.with("-H", "ce-type: Paid").post("/v1/topics/fees/events?key=%FF", " a\r\n").await?;
    let typed = live.next().await?;
    ensure!(typed["envelope"]["type"] == "Paid" && typed["key"]["hex"] == "ff", "{typed}");
    ensure!(typed["value"] == " a\r\n", "{typed}");
    Ok(())
}

pub(super) async fn pages_of_the_api_have_each_record_once(plain: &Plain) -> Result<()> {
    plain.topic("paged", 3, 0..100).await?;
    let (mut after, mut numbers) = (String::new(), Vec::new());
    for round in 0..100 {
        let path = format!("/v1/topics/paged/records?limit=15{after}");
        let page = plain.at(round % 3 + 1).get(&path).await?.json(200)?;
        numbers.extend(items(&page["records"]).filter_map(|it| it["value"]["n"].as_u64()));
        after = format!("&after={}", bare(&page["after"]));
        ensure!(page["has_more"] == (numbers.len() < 100), "{page}");
        ensure!(items(&page["records"]).count() <= 15, "{page}");
        if numbers.len() == 100 {
            plain.publish([numbered("paged", 100)]).await?;
        } else if numbers.len() > 100 {
            break;
        }
    }
    ensure!(sorted(numbers) == Vec::from_iter(0..=100));
    let range = plain.at(1).get("/v1/topics/paged/records?partition=1&from=2&until=4").await?;
    ensure!(items(&range.json(200)?["records"]).map(|it| &it["value"]["n"]).eq([7, 10]));
    Ok(())
}

pub(super) async fn a_read_waits_and_skips_nothing_of_an_added_partition(
    plain: &Plain,
) -> Result<()> {
    plain.topic("followed", 1, []).await?;
    let (one, path) = (plain.at(1), "/v1/topics/followed/records");
    let empty = one.get(&format!("{path}?wait=50ms")).await?.json(200)?;
    let next = format!("{path}?wait=30s&after={}", bare(&empty["after"]));
    let (page, _) = tokio::try_join!(one.get(&next), one.post(path, r#"{"value":"new"}"#))?;
    page.is(200, r#""value":"new""#)?;

    let admin = plain.client.admin();
    admin.add_partitions("followed", 2).await?;
    let added = r#"{"value":1,"partition":1}"#;
    until("the added partition", WAIT, async || one.post(path, added).await?.json(200)).await?;
    admin.delete_records("followed", 1, Some(1)).await?;
    one.get(&next).await?.is(410, "OFFSET_OUT_OF_RANGE").map(drop)
}

pub(super) async fn every_reading_route_can_return_the_exact_bytes(plain: &Plain) -> Result<()> {
    let (one, value) = (plain.at(1), " {\"n\":\t1.10}\r\n");
    one.send("PUT", "/v1/topics/exact/queues/exact?create=true&store=true", "").await?.json(201)?;
    one.post("/v1/topics/exact/events?key=s", value).await?.json(200)?;

    for (method, path, body, list) in [
        ("GET", "topics/exact/records?", "", "records"),
        ("GET", "topics/exact/streams/s?", "", "events"),
        ("POST", "topics/exact/queues/exact/receive?", r#"{"wait":"30s"}"#, "records"),
        ("POST", "groups/exact-group/receive?topic=exact&", "", "records"),
    ] {
        let page = one.send(method, &format!("/v1/{path}exact=true"), body).await?.json(200)?;
        ensure!(page[list][0]["value"] == value, "{path}: {page}");
    }
    Ok(())
}

pub(super) async fn acks_never_move_a_position_back(plain: &Plain) -> Result<()> {
    plain.topic("acked", 1, 0..20).await?;
    let receive =
        async || plain.at(1).post("/v1/groups/g/receive?topic=acked", "").await?.json(200);
    let received = receive().await?;
    for offsets in [vec![5], vec![2], Vec::from_iter((0..15).rev())] {
        let ack = async |offset: usize| {
            let body = json!({"ack": [received["records"][offset]["ack"]]}).to_string();
            plain.at(offset as u64 % 3 + 1).post("/v1/groups/g/acks", &body).await?.is(204, "")
        };
        try_join_all(offsets.iter().copied().map(ack)).await?;
        ensure!(receive().await?["records"][0]["offset"] == offsets[0].max(5) + 1);
    }
    plain.client.admin().delete_records("acked", 0, Some(18)).await?;
    ensure!(receive().await?["skipped"] == 3);
    // No ack can pass offsets without records.
    plain.client.admin().delete_records("acked", 0, None).await?;
    ensure!(receive().await?["skipped"] == 5 && plain.positions("g").await? == [20]);
    Ok(())
}

pub(super) async fn a_group_starts_at_from_in_every_partition(plain: &Plain) -> Result<()> {
    plain.topic("split", 3, 0..30).await?;
    for partition in 0..3 {
        let path = format!("/v1/groups/split/receive?topic=split&from=end&partition={partition}");
        plain.at(partition + 1).post(&path, "").await?.is(200, r#""records":[]"#)?;
    }
    Ok(())
}

pub(super) async fn a_group_with_members_is_refused(plain: &Plain) -> Result<()> {
    plain.topic("joined", 1, [0]).await?;
    let (curl, receive) = (plain.at(2), "/v1/groups/rust/receive?topic=joined");
    let ack = json!({"ack": [curl.post(receive, "").await?.json(200)?["records"][0]["ack"]]});
    let member = plain.client.subscribe(["joined"]).group("rust").join().await?;
    for path in [receive, "/v1/groups/rust/acks"] {
        curl.post(path, &ack.to_string()).await?.is(409, "GROUP_NOT_EMPTY")?;
    }
    ensure!(plain.positions("rust").await? == [0]);
    Ok(member.shutdown(WAIT).await?)
}

pub(super) async fn a_topic_is_created_on_first_use_and_may_be_created_again(
    plain: &Plain,
) -> Result<()> {
    plain.quipu("policy set auto.* --config auto-create=true --yes").await?;
    plain.topic("again", 1, []).await?;
    for route in ["events", "records"] {
        let publish = async |topic: &str| {
            let path = format!("/v1/topics/{topic}/{route}");
            plain.at(1).post(&path, r#"{"value":1}"#).await?.is(200, "offset")
        };
        plain.at(1).get(&format!("/v1/topics/auto.{route}/{route}")).await?.is(404, "")?;
        publish(&format!("auto.{route}")).await?;
        publish("again").await?;
        plain.client.admin().delete_topic("again").await?;
        plain.topic("again", 1, []).await?;
        publish("again").await?.is(200, r#""offset":0"#)?;
    }
    Ok(())
}

pub(super) async fn json_is_encoded_with_avro_and_decoded(plain: &Plain) -> Result<()> {
    let schema = NewSchema::new("avro-value", SchemaSource::new(SchemaFormat::Avro, AVRO));
    let id = plain.client.schemas().register(schema).await?.version.id;
    plain.topic("avro", 1, []).await?;
    plain.at(1).post("/v1/topics/avro/events", r#"{"amount":"x"}"#).await?.is(422, "amount")?;
    plain.at(1).post("/v1/topics/avro/events", r#"{"amount":120}"#).await?.is(200, "")?;
    let record = &plain.at(2).get("/v1/topics/avro/records").await?.json(200)?["records"][0];
    ensure!(record["value"]["hex"] == format!("00{id:08x}f001"), "{record}");
    ensure!(record["decoded"] == json!({"amount": 120}), "{record}");
    Ok(())
}

pub(super) async fn only_listed_origins_may_call_the_api(plain: &Plain) -> Result<()> {
    plain.topic("cors", 1, []).await?;
    for (origin, path, statuses) in [
        ("https://app.example", "/v1/topics/cors/events", [204, 200]),
        ("https://app.example.evil.example", "/v1/topics/cors/events", [403; 2]),
        ("https://app.example", "/create-topic", [403; 2]),
    ] {
        let page = plain.at(1).with("-H", format!("Origin: {origin}"));
        for (method, status) in ["OPTIONS", "POST"].into_iter().zip(statuses) {
            let response = page.send(method, path, "").await?.is(status, "")?;
            let allowed = if status == 403 { "" } else { origin };
            ensure!(response.header("access-control-allow-origin") == allowed);
            ensure!(response.header("access-control-allow-credentials").is_empty());
        }
    }
    ensure!(plain.values("cors").await?.len() == 1);
    Ok(())
}
