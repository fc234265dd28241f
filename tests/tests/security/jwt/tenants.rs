//! Tenants use the same event types, and none can read the events of another.

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_events::{Bus, End, Event, Meta, Nack, Service, Start};
use quipu_proto::v1;
use quipu_proto::v1::access_change::Change;
use quipu_testkit::{read_all, until};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::{Site, change, trust};
use crate::security::issuer::Issuer;
use crate::security::secured::WAIT;
use crate::security::{role, texts};

/// The events of both tenants have this correlation id.
const CHAIN: &str = "C-991";

#[derive(Debug, Event, Serialize, Deserialize)]
#[event(topic = "cases")]
struct CaseFiled {
    party: String,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "risks")]
struct RiskScored {
    party: String,
    tenant: Option<String>,
}

async fn score(case: CaseFiled, meta: Meta) -> Result<RiskScored, Nack> {
    Ok(RiskScored { party: case.party, tenant: meta.tenant })
}

/// A tenant whose service has scored one case.
struct Tenant {
    jwt: String,
    bus: Bus,
    /// The id of its `CaseFiled`.
    case_id: String,
}

impl Tenant {
    async fn start(site: &Site, issuer: &Issuer, name: &str) -> Result<Self> {
        for topic in ["cases", "risks"] {
            site.client.admin().create_topic(NewTopic::new(format!("{name}.{topic}"))).await?;
        }
        let jwt = issuer.jwt(json!({"sub": name, "groups": ["services"], "county": name}));
        let builder = Client::builder(&site.secured.url()).service("eval");
        let client = Box::pin(builder.security(site.secured.token(&jwt)).connect()).await?;
        let bus = Bus::new(client).topic_prefix(&format!("{name}."));
        let party = format!("a party in the {name}");
        let publish = bus.publish(CaseFiled { party: party.clone() });
        let case_id = publish.tenant(name).correlation_id(CHAIN).await?.id.to_string();

        let running = Service::new(&bus).on(score).start();
        running.ready().await?;
        let mut scores = bus.stream::<RiskScored>(Start::Earliest);
        let scored = timeout(WAIT, scores.next()).await?.context("the stream has ended")??;
        ensure!(scored == RiskScored { party, tenant: Some(name.to_owned()) }, "{scored:?}");
        running.stop().await?;
        Ok(Self { jwt, bus, case_id })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts a node with TLS and an issuer"]
async fn a_tenant_cannot_read_publish_or_find_the_typed_events_of_another() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    let issuer = Box::pin(Issuer::start(&site.secured)).await?;
    let settings = v1::Issuer { tenant_claim: "county".into(), ..issuer.settings("court") };
    Box::pin(trust(&site, &issuer, settings)).await?;
    let rules = ["publish:{tenant}.*", "subscribe:{tenant}.*", "join:{tenant}.*"];
    site.change(role("county", &rules, &[])).await?;
    let services = v1::UserGroup { name: "court/services".into(), roles: texts(&["county"]) };
    change(&site.as_admin(1).await?, Change::SetGroup(services)).await?;

    let south = Box::pin(Tenant::start(&site, &issuer, "south")).await?;
    let north = Box::pin(Tenant::start(&site, &issuer, "north")).await?;
    Box::pin(the_library_is_denied(&site, &north)).await?;
    Box::pin(a_pattern_matches_only_its_own_topics(&site, &north)).await?;
    Box::pin(the_commands_show_only_its_own_events(&site, &north, &south)).await?;
    site.end();
    Ok(())
}

async fn the_library_is_denied(site: &Site, north: &Tenant) -> Result<()> {
    let intruder = north.bus.clone().topic_prefix("south.");
    let forged = intruder.publish(CaseFiled { party: "forged".into() }).tenant("south").await;
    let mut stream = intruder.stream::<CaseFiled>(Start::Earliest).until(End::Latest);
    let read = stream.next().await.context("the stream has no error")?;
    let mut errors =
        vec![forged.err().map(|it| it.to_string()), read.err().map(|it| it.to_string())];
    for service in [
        Service::new(&intruder).group("north.intruder"),
        Service::new(&north.bus).topics(["south.cases"]),
        Service::new(&north.bus).group("south.eval-consumer"),
    ] {
        let running = service.on(score).start();
        errors.push(timeout(WAIT, running.stopped()).await?.err().map(|it| it.to_string()));
    }
    let is_denied = |error: &String| error.contains("QP4003") && error.contains(":south.");
    ensure!(errors.iter().all(|error| error.as_ref().is_some_and(is_denied)), "{errors:#?}");
    ensure!(read_all(&site.client, "south.cases").await?.len() == 1);
    Ok(())
}

async fn a_pattern_matches_only_its_own_topics(site: &Site, north: &Tenant) -> Result<()> {
    let service = Service::new(&north.bus).group("north.all").topics(["*.cases", "*.risks"]);
    let running = service.on(async |_: CaseFiled| Ok(())).start();
    let topics = until("the pattern to match", WAIT, async || {
        let partitions = site.client.admin().describe_group("north.all").await?.partitions;
        let mut topics = Vec::from_iter(partitions.iter().map(|it| it.topic.to_string()));
        ensure!(topics.iter().any(|it| it == "north.risks"), "{topics:?}");
        topics.sort();
        Ok(topics)
    })
    .await?;
    ensure!(topics == ["north.cases", "north.risks"], "{topics:?}");
    Ok(running.stop().await?)
}

async fn the_commands_show_only_its_own_events(
    site: &Site,
    north: &Tenant,
    south: &Tenant,
) -> Result<()> {
    let login = [("QUIPU_TOKEN", north.jwt.as_str())];
    let run = async |args: &[&str]| site.secured.run(args, &login).await;
    let all = site.secured.as_admin(&["trace", CHAIN, "-o", "raw"]).await?.good()?.stdout;
    ensure!(all.contains("south.cases/0@0") && all.contains("south.risks/0@0"), "{all}");

    let own = run(&["trace", CHAIN, "-o", "json"]).await?.good()?;
    for part in ["north.cases", "north.risks", "north.eval-consumer"] {
        ensure!(own.stdout.contains(part), "no {part} in {own:?}");
    }
    ensure!(!own.stdout.contains("south") && !own.stderr.contains("south"), "{own:?}");
    let found = run(&["find", "--id", &north.case_id, "-o", "raw"]).await?.good()?;
    ensure!(found.stdout == "north.cases/0@0\n", "{found:?}");
    for (args, code) in [
        (&["find", "--id", south.case_id.as_str()][..], 3),
        (&["trace", CHAIN, "--topic", "south.cases"][..], 4),
        (&["sub", "south.cases", "--from", "start", "-n", "1"][..], 4),
    ] {
        let ended = run(args).await?;
        ensure!(ended.code == Some(code) && ended.stdout.is_empty(), "{args:?}: {ended:?}");
    }

    until("the announcements of both tenants", WAIT, async || {
        let announced = site.client.schemas().announcements().await?;
        for topic in ["north.cases", "south.cases"] {
            ensure!(announced.iter().any(|it| it.announcement.topic.as_str() == topic), "{topic}");
        }
        Ok(())
    })
    .await?;
    run(&["catalog", "build", "--out", "site"]).await?.good()?;
    let page = std::fs::read_to_string(site.secured.operator.home().join("site/catalog.md"))?;
    ensure!(
        page.contains("| north.cases | publisher | eval |") && !page.contains("south"),
        "{page}"
    );
    Ok(())
}
