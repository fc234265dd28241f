//! The registry through the client library.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use quipu_client::schemas::{
    Compatibility, CompatibilityPolicy, NewSchema, SchemaCheck, SchemaFormat, SchemaMode,
    SchemaSettings, SchemaSource, Schemas, SettingsChange, VersionAt, VersionedSchema,
};
use quipu_client::{Client, Error, ErrorCode};
use quipu_proto::v1;
use quipu_proto::v1::schemas_client::SchemasClient;
use quipu_testkit::{Cluster, ClusterOptions, SharedCluster, until};
use serde_json::json;
use tonic::transport::Channel;

const WAIT: Duration = Duration::from_secs(60);

/// An Avro record whose fields have these names and types, and no defaults.
fn record(name: &str, fields: &[(&str, &str)]) -> SchemaSource {
    let fields: Vec<_> =
        fields.iter().map(|(name, of)| json!({"name": name, "type": of})).collect();
    let text = json!({"type": "record", "name": name, "fields": fields}).to_string();
    SchemaSource::new(SchemaFormat::Avro, text)
}

/// One of any number of schemas that are compatible with each other.
fn documented(doc: &str) -> SchemaSource {
    let fields = json!([{"name": "amount", "type": "int"}]);
    let text = json!({"type": "record", "name": "Fee", "doc": doc, "fields": fields}).to_string();
    SchemaSource::new(SchemaFormat::Avro, text)
}

/// Returns the error's message.
fn refused<T: Debug>(result: Result<T, Error>, code: ErrorCode) -> Result<String> {
    match result {
        Err(error) if error.code() == Some(code) => Ok(error.to_string()),
        other => bail!("expected {}: {other:?}", code.name()),
    }
}

async fn set(schemas: &Schemas, subject: &str, set: SchemaSettings) -> Result<()> {
    schemas.change_settings(Some(subject), SettingsChange { set, ..<_>::default() }).await?;
    Ok(())
}

/// A connection that stays with one node.
async fn at_node(cluster: &Cluster, index: usize) -> Result<SchemasClient<Channel>> {
    let address = cluster.nodes()[index].client_address();
    Ok(SchemasClient::connect(format!("http://{address}")).await?)
}

fn register(subject: &str, source: SchemaSource) -> v1::RegisterSchemaRequest {
    let (format, text) = (source.format.to_string(), source.text);
    let source = Some(v1::SchemaSource { format, text, references: Vec::new() });
    v1::RegisterSchemaRequest { subject: subject.to_owned(), source, ..<_>::default() }
}

#[tokio::test]
async fn a_subject_accepts_compatible_versions_and_explains_an_incompatible_one() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (schemas, subject) = (cluster.client().await?.schemas(), cluster.topic());
    let new = |fields| NewSchema::new(subject, record("Fee", fields));
    let first = schemas.register(new(&[("id", "string"), ("amount", "int")])).await?;
    ensure!(first.version.version == 1 && first.schema.name.as_deref() == Some("Fee"));
    let second = schemas.register(new(&[("amount", "int")])).await?;
    ensure!(second.version.version == 2 && second.schema.id != first.schema.id);

    let mut spaced = first.schema.source.clone();
    spaced.text = spaced.text.replace(',', ",\n  ");
    let again = schemas.register(NewSchema::new(subject, spaced.clone())).await?;
    ensure!(!again.is_new && again.version == first.version && again.schema == first.schema);
    ensure!(schemas.look_up(subject, spaced).await?.version == first.version);
    ensure!(schemas.by_id(first.schema.id).await? == first.schema);
    ensure!(schemas.by_guid(second.schema.guid).await? == second.schema);

    let breaking = new(&[("amount", "int"), ("id", "string"), ("payer", "string")]);
    let message = refused(schemas.register(breaking.clone()).await, ErrorCode::IncompatibleSchema)?;
    ensure!(message.matches("values of version 2").count() == 2, "{message}");
    let compatibility = Some(Compatibility::BackwardTransitive);
    let check = SchemaCheck { compatibility, ..SchemaCheck::new(subject, breaking.source) };
    let versions: Vec<u32> =
        schemas.check(check).await?.findings.iter().map(|it| it.version).collect();
    ensure!(versions == [2, 2, 1], "{versions:?}");

    ensure!(schemas.delete(subject, Some(VersionAt::Latest)).await? == [2]);
    ensure!(schemas.versions(subject).await? == [first.version]);
    ensure!(schemas.include_deleted(true).versions(subject).await?.len() == 2);
    ensure!(schemas.by_id(second.schema.id).await? == second.schema);
    Ok(())
}

#[tokio::test]
async fn every_node_sees_a_registration_as_soon_as_it_is_acknowledged() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let subject = cluster.topic();
    let mut nodes = Vec::new();
    for index in 0..3 {
        nodes.push(at_node(&cluster, index).await?);
    }
    for writer in 0..3 {
        let request = register(subject, documented(&format!("{subject} {writer}")));
        let written = nodes[writer].register_schema(request).await?.into_inner();
        let Some(schema) = written.schema.clone() else { bail!("{written:?}") };
        let key = Some(v1::get_schema_request::Key::Id(schema.id));
        let by_id = v1::GetSchemaRequest { key, serialized: false };
        let latest = v1::GetSchemaVersionRequest { subject: subject.to_owned(), ..<_>::default() };
        let (mut a, mut b) = (nodes[(writer + 1) % 3].clone(), nodes[(writer + 2) % 3].clone());
        let (by_id, latest) = tokio::try_join!(a.get_schema(by_id), b.get_schema_version(latest))?;
        ensure!(by_id.get_ref().schema == written.schema, "{by_id:?}");
        ensure!(latest.get_ref().version == written.version, "{latest:?}");
    }
    Ok(())
}

#[tokio::test]
async fn of_concurrent_registrations_that_exclude_each_other_exactly_one_succeeds() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (rivals, twins) = (cluster.topic(), cluster.group());
    let mut requests = Vec::new();
    for (index, of) in ["int", "string", "boolean"].into_iter().enumerate() {
        let node = at_node(&cluster, index).await?;
        requests.push((node.clone(), register(rivals, record("Fee", &[("amount", of)]))));
        requests.push((node, register(twins, documented(twins))));
    }
    let sending = requests.into_iter().map(|(mut node, request)| async move {
        node.register_schema(request).await.map(tonic::Response::into_inner)
    });
    let responses = join_all(sending).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let errors: Vec<&str> =
        responses.iter().filter_map(|it| Some(&*it.error.as_ref()?.name)).collect();
    ensure!(errors == ["INCOMPATIBLE_SCHEMA"; 2], "{responses:?}");
    let schemas = cluster.client().await?.schemas();
    for subject in [rivals, twins] {
        ensure!(schemas.versions(subject).await?.len() == 1, "{responses:?}");
    }
    Ok(())
}

#[tokio::test]
async fn references_are_resolved_in_the_registry_and_protect_their_targets() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let schemas = cluster.client().await?.schemas();
    // Protobuf serializers use the path of an import as its subject.
    let (whole, part) = (cluster.topic(), &format!("{}/money.proto", cluster.topic()));
    let proto = |text: &str| {
        SchemaSource::new(SchemaFormat::Protobuf, format!("syntax = \"proto3\"; {text}"))
    };
    let fee = proto("import \"money.proto\"; message Fee { Money amount = 1; }");
    let fee = NewSchema::new(whole, fee.reference("money.proto", part, 1));
    refused(schemas.register(fee.clone()).await, ErrorCode::InvalidSchema)?;
    schemas.register(NewSchema::new(part, proto("message Money { int64 cents = 1; }"))).await?;
    let registered = schemas.register(fee).await?;

    let serialized = schemas.serialized(true).by_id(registered.schema.id).await?.source;
    ensure!(!serialized.text.contains(' '), "{serialized:?}");
    ensure!(schemas.look_up(whole, serialized).await?.version == registered.version);
    ensure!(schemas.referenced_by(part, VersionAt::Latest).await? == [registered.version]);
    refused(schemas.delete(part, None).await, ErrorCode::SchemaReferenced)?;
    schemas.delete(whole, None).await?;
    schemas.delete(part, None).await?;
    Ok(())
}

#[tokio::test]
async fn references_that_lead_to_two_versions_of_one_type_are_rejected() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let schemas = cluster.client().await?.schemas();
    let subject = |name: &str| format!("{}-{name}", cluster.topic());
    let register = |name: &str, source| schemas.register(NewSchema::new(subject(name), source));
    for doc in ["first", "second"] {
        register("fee", documented(doc)).await?;
    }
    for (name, version) in [("Bill", 1), ("Receipt", 1), ("Receipt", 2)] {
        let holder = record(name, &[("fee", "Fee")]).reference("Fee", &subject("fee"), version);
        register(name, holder).await?;
    }
    let both = |receipt| {
        record("Case", &[("bill", "Bill"), ("receipt", "Receipt")])
            .reference("Bill", &subject("Bill"), 1)
            .reference("Receipt", &subject("Receipt"), receipt)
    };
    register("case", both(1)).await?;
    let message = refused(register("case", both(2)).await, ErrorCode::InvalidSchema)?;
    ensure!(message.contains("\"Fee\" for two different schemas, version 1 of"), "{message}");
    Ok(())
}

#[tokio::test]
async fn a_service_gets_its_initial_settings_and_respects_auto_register() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (schemas, subject) = (cluster.client().await?.schemas(), cluster.topic());
    let new = |properties: serde_json::Value| {
        let text = json!({"type": "object", "properties": properties}).to_string();
        NewSchema {
            initial_compatibility: Some(Compatibility::BackwardTransitive),
            initial_policy: Some(CompatibilityPolicy::Lenient),
            is_automatic: true,
            ..NewSchema::new(subject, SchemaSource::new(SchemaFormat::Json, text))
        }
    };
    let first = new(json!({"a": {"type": "string"}}));
    let second = new(json!({"a": {"type": "string"}, "b": {"type": "string"}}));
    schemas.register(first.clone()).await?;
    set(&schemas, subject, SchemaSettings { auto_register: Some(false), ..<_>::default() }).await?;
    ensure!(!schemas.register(first).await?.is_new);
    let message = refused(schemas.register(second.clone()).await, ErrorCode::UnknownSchema)?;
    ensure!(message.contains("automatic registration is off"), "{message}");
    // The policy STRICT would reject a new property of an open object.
    schemas.register(NewSchema { is_automatic: false, ..second }).await?;
    let settings = schemas.settings(Some(subject)).await?.effective;
    ensure!(settings.compatibility == Compatibility::BackwardTransitive, "{settings:?}");
    Ok(())
}

#[tokio::test]
async fn a_bad_request_gets_its_error_code() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (subject, node) = (cluster.topic(), at_node(&cluster, 0).await?);
    let valid = || register(subject, documented(subject));
    let text = |text: String| register(subject, SchemaSource::new(SchemaFormat::Avro, text));
    let initial_compatibility = Some("BACKWARDS".to_owned());
    let cases = [
        ("INVALID_SUBJECT", register("", documented(subject))),
        ("INVALID_SUBJECT", register(&"x".repeat(10 << 10), documented(subject))),
        ("INVALID_SCHEMA", text("no JSON".to_owned())),
        ("INVALID_SCHEMA", text("[".repeat(1 << 20))),
        ("SCHEMA_TOO_LARGE", text(" ".repeat((1 << 20) + 1))),
        ("INVALID_CONFIG", v1::RegisterSchemaRequest { initial_compatibility, ..valid() }),
        ("INVALID_SCHEMA_VERSION", v1::RegisterSchemaRequest { version: Some(0), ..valid() }),
        ("SCHEMA_CHANGE_FORBIDDEN", v1::RegisterSchemaRequest { id: Some(7), ..valid() }),
    ];
    for (expected, request) in cases {
        let error = node.clone().register_schema(request).await?.into_inner().error;
        ensure!(error.as_ref().is_some_and(|it| it.name == expected), "{expected}: {error:?}");
    }
    let schemas = cluster.client().await?.schemas();
    refused(schemas.versions(subject).await, ErrorCode::UnknownSubject)?;
    refused(schemas.by_id(u32::MAX).await, ErrorCode::UnknownSchema)?;
    Ok(())
}

/// Every version with its schema, including the soft-deleted ones.
async fn contents(client: &Client) -> Result<Vec<VersionedSchema>> {
    let (schemas, mut all) = (client.schemas().include_deleted(true), Vec::new());
    for subject in schemas.subjects("").await? {
        for it in schemas.versions(&subject.latest.subject).await? {
            all.push(schemas.version(&it.subject, VersionAt::Number(it.version)).await?);
        }
    }
    Ok(all)
}

#[tokio::test]
async fn the_registry_survives_a_crash_and_a_restart() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let schemas = client.schemas();
    let new = |doc| NewSchema::new("fees", documented(doc));

    schemas.register(new("a")).await?;
    set(&schemas, "old", SchemaSettings { mode: Some(SchemaMode::Import), ..<_>::default() })
        .await?;
    let (id, version) = (Some(500), Some(7));
    schemas.register(NewSchema { id, version, ..NewSchema::new("old", documented("b")) }).await?;
    for (is_crash, id) in [(true, 501), (false, 502)] {
        ensure!(schemas.register(new("c")).await?.schema.id == id, "an id was assigned again");
        schemas.delete("fees", Some(VersionAt::Latest)).await?;
        schemas.delete_permanently("fees", Some(VersionAt::Latest)).await?;
        let before = contents(&client).await?;
        ensure!(before.len() == 2 && before[1].version.version == 7, "{before:?}");
        if is_crash {
            cluster.kill_all()?;
        } else {
            ensure!(cluster.node(1).terminate(WAIT).await?.success());
        }
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        ensure!(contents(&client).await? == before);
    }
    ensure!(schemas.register(new("c")).await?.schema.id == 503, "an id was assigned again");
    ensure!(schemas.settings(Some("old")).await?.own.mode == Some(SchemaMode::Import));
    cluster.end();
    Ok(())
}

#[tokio::test]
#[ignore = "long: restarts a node until it needs a snapshot"]
async fn a_snapshot_carries_large_schemas_which_a_node_serves_without_a_majority() -> Result<()> {
    let mut options = ClusterOptions::default();
    let settings = ["storage.checkpoint-interval=100ms", "storage.journal-entries-kept=0"];
    options.settings.extend(settings.map(str::to_owned));
    let mut cluster = Cluster::start_with(options).await?;
    let schemas = cluster.client().await?.schemas();
    let large = |tag: String| documented(&format!("{tag} {}", "x".repeat((1 << 20) - 200)));
    // The node gets a snapshot only if the others have deleted the entries before it returns.
    for round in 0..20 {
        cluster.node(3).kill()?;
        schemas.register(NewSchema::new("a", large(format!("a{round}")))).await?;
        let last = schemas.register(NewSchema::new("b", large(format!("b{round}")))).await?.schema;
        cluster.node(3).start()?;
        let key = |id| Some(v1::get_schema_request::Key::Id(id));
        let has_it = async |cluster: &Cluster| {
            let request = v1::GetSchemaRequest { key: key(last.id), serialized: false };
            let found = at_node(cluster, 2).await?.get_schema(request).await?.into_inner();
            let text = found.schema.and_then(|it| it.source).map(|it| it.text);
            ensure!(text.as_ref() == Some(&last.source.text), "{:?}", found.error);
            anyhow::Ok(())
        };
        until("node 3 to catch up", WAIT, || has_it(&cluster)).await?;
        if !cluster.node(3).log().contains("installed a snapshot shard=0") {
            continue;
        }
        cluster.node(1).kill()?;
        cluster.node(2).kill()?;
        has_it(&cluster).await?;
        let request = v1::GetSchemaRequest { key: key(last.id + 1), serialized: false };
        let error = at_node(&cluster, 2).await?.get_schema(request).await?.into_inner().error;
        ensure!(error.as_ref().is_some_and(|it| it.name == "CONTROLLER_UNAVAILABLE"), "{error:?}");
        cluster.end();
        return Ok(());
    }
    bail!("node 3 never needed a snapshot")
}
