//! The permissions of the schema registry that `walk` does not cover.

use anyhow::{Result, ensure};
use prost::Message;
use quipu_audit::Kind;
use quipu_client::{NewRecord, NewTopic};
use quipu_proto::{Rpc, v1};
use quipu_types::record::{Record, RecordHeader};

use super::Site;
use super::connection::denied;
use super::consumers::client;
use super::requests::{self, avro};
use crate::security::audit::recording::recorded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_sees_and_refers_to_only_the_subjects_of_its_rules() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    let admin = site.as_admin(1).await?;
    for subject in ["court.case", "payroll"] {
        admin.call(requests::register_schema(subject)).await?;
    }
    let reader = site.user("reader", &["describe:schema.court.*"], &[]).await?;
    let listed = reader.call(v1::ListSubjectsRequest::default()).await?.subjects;
    let names: Vec<_> = listed.iter().flat_map(|it| &it.latest).map(|it| &*it.subject).collect();
    ensure!(names == ["court.case"], "{names:?}");

    // A serializer registers its schema at every start.
    ensure!(!reader.call(requests::register_schema("court.case")).await?.is_new);
    let source = Some(avro("long"));
    let other = v1::RegisterSchemaRequest { source, ..requests::register_schema("court.case") };
    denied(reader.call(other).await, "create:schema.court.case")?;

    let writer = site.user("writer", &["create:schema.court.*"], &[]).await?;
    let reference =
        v1::SchemaReference { name: "Pay".into(), subject: "payroll".into(), version: 1 };
    let source = Some(v1::SchemaSource { references: vec![reference], ..avro("int") });
    let referring = v1::RegisterSchemaRequest { source, ..requests::register_schema("court.fee") };
    denied(writer.call(referring).await, "describe:schema.payroll")?;
    let with_level = |level: &str| v1::RegisterSchemaRequest {
        initial_compatibility: Some(level.into()),
        ..requests::register_schema("court.fine")
    };
    denied(writer.call(with_level("NONE")).await, "alter:schema.court.fine")?;
    writer.call(with_level("FULL")).await?;
    // The subject has a version now, so initial settings have no effect.
    writer.call(with_level("NONE")).await?;

    let lenient = |subject| v1::RegisterSchemaRequest {
        initial_policy: Some("LENIENT".into()),
        ..requests::register_schema(subject)
    };
    writer.call(lenient("court.typed")).await?;
    let set = Some(v1::SchemaSettings { policy: Some("STRICT".into()), ..<_>::default() });
    admin.call(v1::ChangeSchemaSettingsRequest { set, ..<_>::default() }).await?;
    denied(writer.call(lenient("court.later")).await, "alter:schema.court.later")?;
    writer.call(lenient("court.typed")).await?;
    Box::pin(a_rejected_request_gets_the_details_of_at_most_16_schemas(&site)).await?;
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_is_read_only_by_the_users_of_its_subjects_and_topics() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        a_schema_is_read_by_id_through_a_topic_that_uses_it
        a_topic_cannot_be_pointed_at_a_hidden_subject
        a_rejected_record_does_not_reveal_a_hidden_schema
    }
    site.end();
    Ok(())
}

async fn a_schema_is_read_by_id_through_a_topic_that_uses_it(site: &Site) -> Result<()> {
    let admin = site.as_admin(1).await?;
    let subjects =
        [("fees-value", "int"), ("shared", "long"), ("Paid.v2", "float"), ("hiv", "string")];
    for (subject, of) in subjects {
        let source = Some(avro(of));
        admin
            .call(v1::RegisterSchemaRequest { source, ..requests::register_schema(subject) })
            .await?;
    }
    let fines = NewTopic::new("fines").set("schema-subject", "shared").set("event-types", "Paid");
    site.client.admin().create_topic(fines).await?;
    let get = |id| v1::GetSchemaRequest {
        key: Some(v1::get_schema_request::Key::Id(id)),
        serialized: false,
    };
    let reader = site.user("reader", &[], &[]).await?;
    let cases: [(&str, &[&str], &[u32]); 6] = [
        ("join:fees", &[], &[]),
        ("subscribe:fees", &[], &[1]),
        ("subscribe:fees.dlq", &[], &[1]),
        ("publish:fines", &[], &[2, 3]),
        ("publish:fines", &["describe:schema.shared"], &[3]),
        ("describe:schema.hiv", &[], &[4]),
    ];
    for (allow, deny, readable) in cases {
        site.set_rules("reader", &[allow], deny).await?;
        for id in 1..=4 {
            let reply = reader.call(get(id)).await;
            if readable.contains(&id) {
                reply?;
            } else {
                denied(reply, &format!("describe:(a subject or topic with schema {id})"))?;
            }
        }
    }
    let mut records = recorded(&site.client).await?.into_iter().map(|line| line.record);
    ensure!(records.any(|it| {
        it.kind == Kind::Denial && it.action.is_some_and(|action| action.contains("schema 4"))
    }));
    Ok(())
}

async fn a_topic_cannot_be_pointed_at_a_hidden_subject(site: &Site) -> Result<()> {
    let owner = site.user("owner", &["create:north.*", "alter:north.*"], &[]).await?;
    owner.call(requests::create("north.a")).await?;
    for key in ["schema-subject", "event-types"] {
        denied(owner.call(requests::alter("north.a", key, "hiv")).await, "describe:schema.hiv")?;
        let config = [(key.to_owned(), "hiv".to_owned())].into();
        let create = v1::CreateTopicRequest { config, ..requests::create("north.b") };
        denied(owner.call(create).await, "describe:schema.hiv")?;
    }
    Ok(())
}

async fn a_rejected_record_does_not_reveal_a_hidden_schema(site: &Site) -> Result<()> {
    let text = r#"{"title": "secret", "type": "object", "required": ["secret_field"]}"#.into();
    let source = Some(v1::SchemaSource { format: "JSON".into(), text, references: Vec::new() });
    let register = v1::RegisterSchemaRequest { source, ..requests::register_schema("Result") };
    let id = site.as_admin(1).await?.call(register).await?.schema.map_or(0, |it| it.id);
    site.client
        .admin()
        .create_topic(NewTopic::new("probe").set("schema-validation", "full"))
        .await?;
    let untyped =
        || NewRecord::new("probe", "{}").header("ce_dataschema", format!("/schemas/ids/{id}"));
    let typed = || untyped().header("ce_type", "Result");
    let spy = client(site, "spy", &["publish:probe"], &[]).await?;
    for record in [untyped(), typed()] {
        let error = format!("{:?}", spy.publish(record).await);
        ensure!(error.contains(&format!("schema {id}")) && !error.contains("secret"), "{error}");
    }
    site.set_rules("spy", &["publish:probe", "describe:schema.Result"], &[]).await?;
    let error = format!("{:?}", spy.publish(typed()).await);
    ensure!(error.contains("secret_field"), "{error}");
    Ok(())
}

async fn a_rejected_request_gets_the_details_of_at_most_16_schemas(site: &Site) -> Result<()> {
    let (admin, topic) = (site.as_admin(1).await?, site.topic("kinds").await?);
    admin.call(requests::alter("kinds", "schema-validation", "full")).await?;
    let mut request = requests::produce(&[&topic; 17]);
    for (number, batch) in request.batches.iter_mut().enumerate() {
        let (name, text) =
            (format!("Kind{number}"), format!(r#"{{"required": ["field{number}"]}}"#));
        let source = Some(v1::SchemaSource { format: "JSON".into(), text, references: Vec::new() });
        let register = v1::RegisterSchemaRequest { source, ..requests::register_schema(&name) };
        let id = admin.call(register).await?.schema.map_or(0, |it| it.id);
        let headers = [("ce_type", name), ("ce_dataschema", format!("/schemas/ids/{id}"))];
        let headers = headers.map(|(key, value)| RecordHeader::new(key, Some(value.into()))).into();
        batch.records =
            requests::batch_of(Record { value: Some("{}".into()), headers, ..<_>::default() });
    }
    let response = admin.call_raw(v1::ProduceRequest::PATH, request.encode_to_vec()).await?;
    let results = v1::ProduceResponse::decode(response)?.results;
    let detailed =
        results.iter().flat_map(|it| &it.error).filter(|it| it.message.contains("field"));
    ensure!(detailed.count() == 16, "{results:?}");
    Ok(())
}
