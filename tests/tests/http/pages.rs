//! The pages that read.

use anyhow::{Result, bail, ensure};
use quipu_client::schemas::Announcement;
use quipu_client::{NewTopic, Record, TimestampMs, framework};
use quipu_testkit::{read_all, until};
use quipu_types::TopicName;

use super::curl::attribute;
use super::{Plain, WAIT, bare, items, numbered, sorted};

/// Needs a cluster without other services and groups.
pub(super) async fn the_trace_and_the_map_equal_the_command_and_the_catalogue(
    plain: &Plain,
) -> Result<()> {
    plain.topic("cases", 2, []).await?;
    plain.topic("risks", 1, []).await?;
    let mut edges = vec!["risks → archive".to_owned()];
    for (id, cause, topic, service, is_handler) in [
        ("a", "", "cases", "filing", false),
        ("b", "a", "risks", "eval", false),
        ("c", "a", "cases", "eval", true),
        ("d", "b", "risks", "clerk", true),
    ] {
        let headers = [
            ("type", "Filed"),
            ("correlationid", "C-991"),
            ("id", id),
            ("causationid", cause),
            ("source", service),
        ];
        let curl = headers
            .iter()
            .fold(plain.at(1), |curl, it| curl.with("-H", format!("ce-{}: {}", it.0, it.1)));
        curl.post(&format!("/v1/topics/{topic}/events"), "{}").await?.is(200, "")?;
        edges.push(if is_handler { [topic, service] } else { [service, topic] }.join(" → "));
        let (topic, event_type, service) = (TopicName::new(topic)?, "Filed".into(), service.into());
        let it =
            Announcement { topic, event_type, version: 1, is_command: false, is_handler, service };
        plain.client.schemas().announce(&[it]).await?;
    }
    plain.client.admin().commit_offsets("archive", [("risks", 0, 1)]).await?;
    until("the same trace and edges", WAIT, async || {
        let (trace, page) =
            (plain.quipu("trace C-991").await?, plain.at(2).get("/trace?id=C-991").await?);
        let events = items(&trace["events"]);
        let places =
            events.map(|it| format!("{}/{}@{}", bare(&it["topic"]), it["partition"], it["offset"]));
        ensure!(page.records().len() == 4 && places.eq(page.records()), "{page} {trace}");
        for event in items(&trace["events"]) {
            let states = items(&event["groups"]).flat_map(|it| [&it["group"], &it["state"]]);
            page.has_row(&Vec::from_iter(states.chain([&event["source"]]).map(bare)))?;
        }
        let tips = plain.at(1).get("/map").await?.attributes("data-tip");
        ensure!(sorted(tips.iter().filter(|it| it.contains('→'))) == sorted(&edges), "{tips:?}");
        Ok(())
    })
    .await
}

pub(super) async fn the_title_the_header_and_a_dialog_name_the_cluster(
    plain: &Plain,
) -> Result<()> {
    let named = plain.at(2).get("/create-topic").await?.is(200, "On the cluster <Staging>")?;
    ensure!(named.text().starts_with("<Staging> · "), "{named}");
    ensure!(named.text().matches("<Staging>").count() == 3, "{named}");
    ensure!(named.attributes("data-color") == ["purple"], "{named}");

    plain.at(1).get("/create-topic").await?.is(200, "On the cluster quipu-").map(drop)
}

pub(super) async fn figures_equal_those_of_the_command(plain: &Plain) -> Result<()> {
    plain.topic("counted", 2, 0..1_235).await?;
    plain.client.admin().delete_records("counted", 0, Some(111)).await?;
    plain.client.admin().commit_offsets("slow", [("counted", 0, 200), ("counted", 1, 70)]).await?;
    until("the same figures", WAIT, async || {
        for (path, command, list, fields) in [
            (
                "/topics/counted/partitions",
                "topic describe counted",
                "/partitions",
                "log_start high_watermark",
            ),
            ("/groups/slow", "group lag slow", "", "committed end lag"),
            ("/nodes", "node list", "", "address version leads replicas"),
        ] {
            let (page, json) = (plain.at(2).get(path).await?, plain.quipu(command).await?);
            let rows = Vec::from_iter(json.pointer(list).into_iter().flat_map(items));
            ensure!(rows.len() > 1, "{json}");
            for row in rows {
                page.has_row(&Vec::from_iter(fields.split(' ').map(|it| bare(&row[it]))))?;
            }
        }
        for (path, cells) in
            [("/topics", ["1124", "965"]), ("/groups", ["slow", "965"]), ("/", ["slow", "965"])]
        {
            plain.at(1).get(path).await?.has_row(&cells.map(str::to_owned))?;
        }
        Ok(())
    })
    .await
}

pub(super) async fn paging_and_searching_yield_each_record_once(plain: &Plain) -> Result<()> {
    let gaps = NewTopic::new("gaps").set("cleanup-policy", "compact").set("segment-bytes", "1MiB");
    plain.client.admin().create_topic(gaps.set("compaction-lag-max", "1s")).await?;
    plain.topic("mixed", 4, []).await?;
    plain.topic("large", 1, []).await?;
    let padded = |topic, n, bytes| numbered(topic, n).header("pad", "x".repeat(bytes));
    let key = |n: u32| if n % 1_500 < 30 { n } else { 1_000 }.to_string();
    plain.publish((0..3_030).map(|n| numbered("gaps", n).key(key(n)))).await?;
    plain.publish((3_030..3_033).map(|n| padded("gaps", n, 600_000).key(n.to_string()))).await?;
    let time = |n| TimestampMs::new(framework::wall().get() - i64::from(n * 37 % 101) * 1_000);
    plain
        .publish((0..230).map(|n| numbered("mixed", n).partition(n % 3).timestamp(time(n))))
        .await?;
    // More than one step reads. Compression keeps it small on disk.
    let producer = plain.client.producer().compression(quipu_client::Codec::Lz4).build()?;
    for n in 0..110 {
        drop(producer.enqueue(padded("large", n, if n < 65 { 10 } else { 800_000 })).await?);
    }
    producer.flush().await?;
    until("compaction", WAIT, async || {
        ensure!(read_all(&plain.client, "gaps").await?.len() == 94);
        Ok(())
    })
    .await?;

    for topic in ["mixed", "gaps", "large"] {
        let stored = read_all(&plain.client, topic).await?;
        let wanted = Vec::from_iter((0..70).map(|n| numbered(topic, n).value));
        for query in ["", "?q=n%3C70", "?oldest=1", "?oldest=1&q=n%3C70"] {
            let place = |it: &Record| format!("{topic}/{}@{}", it.partition, it.offset);
            let matches =
                stored.iter().filter(|it| !query.contains("q=") || wanted.contains(&it.value));
            let (found, steps) = follow(plain, format!("/topics/{topic}{query}")).await?;
            ensure!(sorted(found.clone()) == sorted(matches.map(place)), "{query}: {found:?}");
            ensure!(steps > 0 || topic != "large", "one request has read the whole topic");
        }
    }
    Ok(())
}

/// The records of all pages, from two nodes in turn, and the number of steps within pages.
async fn follow(plain: &Plain, mut url: String) -> Result<(Vec<String>, usize)> {
    let (mut found, mut steps) = (Vec::new(), 0);
    for round in 0..200 {
        let page = plain.at(round % 2 + 1).get(&url).await?.is(200, "")?;
        found.extend(page.records());
        let step = page.attributes("data-next").pop().inspect(|_| steps += 1);
        let older = page.tags().find(|it| it.0.contains(r#"rel="next""#));
        let Some(next) = step.or_else(|| attribute(older?.0, "href")) else {
            return Ok((found, steps));
        };
        url = next;
    }
    bail!("the pages do not end: {url}")
}
