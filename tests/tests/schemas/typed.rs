//! Typed events register their schemas, and the catalogue shows them with their services.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::schemas::{
    Compatibility, CompatibilityPolicy, NewSchema, SchemaFormat, SchemaSettings, SchemaSource,
    SettingsChange,
};
use quipu_client::{Client, ErrorCode, NewRecord, NewTopic};
use quipu_events::{Bus, BusError, End, Event, Nack, Service, Start};
use quipu_testkit::{Cluster, ClusterOptions, package_dir, read_all, until};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::cli::operator::Operator;

const WAIT: Duration = Duration::from_secs(60);

#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(name = "Filed", topic = "cases", schema)]
struct FiledV1 {
    case: String,
}

/// A case was filed at <the court>.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "cases", version = 2, from = FiledV1, schema, owner = "court-team")]
struct Filed {
    cases: Vec<String>,
}

impl From<FiledV1> for Filed {
    fn from(old: FiledV1) -> Self {
        Self { cases: vec![old.case] }
    }
}

#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(name = "Filed", topic = "cases", schema, owner = "registry")]
struct WithOptionalField {
    case: String,
    court: Option<String>,
}

#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(name = "Filed", topic = "cases", schema)]
struct WithRequiredField {
    case: String,
    judge: String,
}

#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(name = "Filed", topic = "cases", schema)]
struct WithoutRequiredField {
    court: Option<String>,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "cases")]
struct WithoutSchema;

/// It has a flattened enum, and it is recursive.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "orders", command, schema)]
struct Decide {
    appeals: Vec<Decide>,
    #[serde(flatten)]
    verdict: Verdict,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "verdict")]
enum Verdict {
    Dismiss,
    Fine { dollars: u32 },
}

async fn decide(_: Filed) -> Result<Decide, Nack> {
    let appeal = Decide { appeals: Vec::new(), verdict: Verdict::Dismiss };
    Ok(Decide { appeals: vec![appeal], verdict: Verdict::Fine { dollars: 120 } })
}

async fn one_node() -> Result<Cluster> {
    Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await
}

async fn bus(cluster: &Cluster, service: &str) -> Result<Bus> {
    Ok(Bus::new(Box::pin(Client::builder(&cluster.url()).service(service).connect()).await?))
}

fn is_refused(prepared: Result<(), BusError>, code: ErrorCode) -> Result<()> {
    match prepared {
        Err(BusError::Schema { error, .. }) if error.code() == Some(code) => Ok(()),
        other => bail!("expected {code:?}: {other:?}"),
    }
}

#[tokio::test]
async fn typed_events_pass_full_validation_and_an_incompatible_type_fails_at_startup() -> Result<()>
{
    let cluster = one_node().await?;
    let bus = bus(&cluster, "court").await?;
    let (client, schemas) = (bus.client(), bus.client().schemas());
    for topic in ["cases", "orders"] {
        client.admin().create_topic(NewTopic::new(topic).set("schema-validation", "full")).await?;
    }
    bus.prepare::<(FiledV1, Filed)>().await?;
    for subject in ["Filed", "Filed.v2"] {
        let settings = schemas.settings(Some(subject)).await?.effective;
        let expected = (Compatibility::FullTransitive, CompatibilityPolicy::Lenient);
        ensure!((settings.compatibility, settings.policy) == expected, "{subject}: {settings:?}");
    }
    bus.publish(FiledV1 { case: "A-1".into() }).await?;
    bus.publish(WithOptionalField { case: "A-2".into(), court: None }).await?;
    bus.publish(decide(Filed { cases: Vec::new() }).await.ok().context("no reply")?).await?;
    let mut read = bus.stream::<Filed>(Start::Earliest).until(End::Latest);
    for case in ["A-1", "A-2"] {
        ensure!(read.next().await.context(case)??.cases == [case]);
    }

    let headers = read_all(client, "cases").await?.remove(0).headers;
    let misspelt = NewRecord::new("cases", r#"{"case":"A-3","cuort":"north"}"#);
    let refused =
        client.publish(NewRecord { headers, ..misspelt }).await.err().context("stored")?;
    ensure!(refused.code() == Some(ErrorCode::InvalidRecord), "{refused}");

    is_refused(bus.prepare::<WithRequiredField>().await, ErrorCode::IncompatibleSchema)?;
    // The running readers of the type need the field.
    is_refused(bus.prepare::<WithoutRequiredField>().await, ErrorCode::IncompatibleSchema)?;
    let reply = async |_: Decide| Ok(WithRequiredField { case: "A".into(), judge: "B".into() });
    let failed = Service::new(&bus).on(reply).start().ready().await.err().context("it started")?;
    for text in ["subject \"Filed\"", "judge", "#[event(version"] {
        ensure!(failed.to_string().contains(text), "{text:?} is not in: {failed}");
    }

    let set = SchemaSettings { auto_register: Some(false), ..SchemaSettings::default() };
    schemas.change_settings(None, SettingsChange { set, ..SettingsChange::default() }).await?;
    let restarted = Bus::new(client.clone());
    restarted.prepare::<Filed>().await?;
    is_refused(restarted.prepare::<WithRequiredField>().await, ErrorCode::UnknownSchema)
}

#[tokio::test]
async fn a_type_that_its_topic_would_reject_fails_at_startup() -> Result<()> {
    let cluster = one_node().await?;
    let bus = bus(&cluster, "court").await?;
    for (topic, types) in [("cases", "Closed,Filed"), ("orders", "Dismiss")] {
        let topic = NewTopic::new(topic).set("schema-validation", "id").set("event-types", types);
        bus.client().admin().create_topic(topic).await?;
    }
    bus.prepare::<Filed>().await?;
    let failed = bus.prepare::<WithoutSchema>().await.err().context("it has no schema")?;
    ensure!(failed.to_string().contains("needs #[event(schema)]"), "{failed}");
    let failed = Service::new(&bus).on(decide).start().ready().await.err().context("it started")?;
    let expected = "does not accept Decide: add the type to its setting event-types";
    ensure!(failed.to_string().contains(expected), "{failed}");
    Ok(())
}

/// Runs two services, registers schemas of the other formats, and builds the catalogue in `site`.
async fn build_catalogue() -> Result<Operator> {
    let cluster = one_node().await?;
    let (filing, judge) = (bus(&cluster, "filing").await?, bus(&cluster, "judge").await?);
    let running = Service::new(&judge).on(decide).start();
    running.ready().await?;
    filing.publish(Filed { cases: Vec::new() }).await?;
    let schemas = filing.client().schemas();
    let avro = r#"{"type": "record", "name": "Fee", "x-owner": "treasury",
        "fields": [{"name": "cents", "type": "long"}]}"#;
    let protobuf = "syntax = \"proto3\";\nmessage Toll { int64 cents = 1; }\n";
    for (topic, format, text) in
        [("fees", SchemaFormat::Avro, avro), ("tolls", SchemaFormat::Protobuf, protobuf)]
    {
        filing.ensure_topic(topic).await?;
        let source = SchemaSource::new(format, text);
        schemas.register(NewSchema::new(format!("{topic}-value"), source)).await?;
    }
    until("three announcements", WAIT, async || {
        let announcements = schemas.announcements().await?;
        ensure!(announcements.len() == 3, "{announcements:?}");
        Ok(())
    })
    .await?;
    let operator = Operator::of(&cluster)?;
    let built = operator.run(&["catalog", "build", "--out", "site", "-o", "json"]).await?.good()?;
    ensure!(built.json()?["types"] == 4, "{built:?}");
    Ok(operator)
}

#[tokio::test]
async fn the_catalogue_lists_kinds_schemas_publishers_and_handlers() -> Result<()> {
    let operator = Box::pin(build_catalogue()).await?;
    for (file, text) in [
        ("catalog.md", "| cases | publisher | filing | 20"),
        ("catalog.md", "| cases | handler | judge | 20"),
        ("catalog.md", "| orders | publisher | judge | 20"),
        ("catalog.md", "Version 1 of the command Decide."),
        ("catalog.md", "| fees | fees-value |"),
        ("catalog.md", "message Toll"),
        ("catalog.md", "Its owner is court-team."),
        ("index.html", "Its owner is treasury."),
        ("asyncapi.json", "\"x-quipu-owner\": \"court-team\""),
        ("index.html", "A case was filed at &lt;the court&gt;."),
        ("asyncapi.json", "\"judge_receive_cases\""),
    ] {
        let written = std::fs::read_to_string(operator.home().join("site").join(file))?;
        ensure!(written.contains(text), "{text:?} is not in {file}:\n{written}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long: installs @asyncapi/parser with npm"]
async fn the_asyncapi_parser_accepts_the_catalogue() -> Result<()> {
    if ["python3", "npm"].into_iter().any(quipu_testkit::skips_without) {
        return Ok(());
    }
    let operator = Box::pin(build_catalogue()).await?;
    let mut check = Command::new("python3");
    check.arg(package_dir().join("asyncapi/check.py"));
    let output = check.arg(operator.home().join("site/asyncapi.json")).output().await?;
    // The script exits with 3 if it cannot install the parser.
    if output.status.code() == Some(3) {
        quipu_testkit::not_run("npm cannot install @asyncapi/parser");
        return Ok(());
    }
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout)?;
    for operation in ["send cases Filed.v2", "receive cases Filed.v2", "send orders Decide"] {
        ensure!(printed.contains(operation), "{operation:?} is not in:\n{printed}");
    }
    Ok(())
}
