//! The three files, from given topics, announcements and schemas.

use quipu_client::schemas::{
    Announcement, RegisteredSchema, SchemaFormat, SchemaGuid, SchemaSource, SchemaVersion,
    StoredAnnouncement,
};
use quipu_types::{TimestampMs, TopicName};
use serde_json::Value;

use super::*;

fn announced(
    service: &str,
    event_type: &str,
    version: u32,
    is_handler: bool,
) -> StoredAnnouncement {
    let announcement = Announcement {
        topic: TopicName::new("cases").unwrap(),
        event_type: event_type.to_owned(),
        version,
        is_command: event_type == "Close",
        is_handler,
        service: service.to_owned(),
    };
    StoredAnnouncement { announcement, last_day: TimestampMs::new(365 * DAY_MS) }
}

/// A catalogue with the topics `cases` and `fees`, and these subjects with their JSON Schemas.
fn catalog(announcements: Vec<StoredAnnouncement>, schemas: &[(&str, Value)]) -> Catalog {
    let topic = |name: &str| {
        let listed = (name == "fees").then(|| ("event-types".to_owned(), "Waived".to_owned()));
        (name.to_owned(), Topic { partitions: 3, settings: listed.into_iter().collect() })
    };
    let schemas = (1..).zip(schemas).map(|(id, (subject, schema))| {
        let (subject, guid) = ((*subject).to_owned(), SchemaGuid::from_bytes([0; 16]));
        let version = SchemaVersion { subject: subject.clone(), version: 1, id, is_deleted: false };
        let source = SchemaSource::new(SchemaFormat::Json, schema.to_string());
        let schema = RegisteredSchema { id, guid, name: None, source };
        (subject, VersionedSchema { version, schema })
    });
    Catalog::new(["cases", "fees"].map(topic).into(), announcements, schemas.collect())
}

fn court() -> Catalog {
    let announcements = vec![
        announced("filing", "Filed", 1, false),
        announced("filing", "Filed", 2, false),
        announced("clerk", "Close", 1, true),
    ];
    let filed =
        json!({"description": "A case was filed.", "x-owner": "registry", "type": "object"});
    catalog(announcements, &[("Filed.v2", filed), ("fees-value", json!({"type": "integer"}))])
}

#[test]
fn each_version_of_a_type_is_a_message_with_its_own_headers_kind_and_schema() {
    let document = asyncapi::document(&court(), "Court");
    let messages = &document["components"]["messages"];
    assert_eq!(messages["Filed.v2"]["headers"]["properties"]["ce_type"]["const"], "Filed");
    assert_eq!(messages["Filed.v2"]["headers"]["properties"]["ce_eventversion"]["const"], "2");
    assert_eq!(messages["Filed.v2"]["payload"]["schema"]["type"], "object");
    assert_eq!(messages["Filed"].get("payload"), None);
    assert_eq!(messages["Filed"]["x-quipu-kind"], "event");
    assert_eq!(messages["Close"]["x-quipu-kind"], "command");
    assert_eq!(messages["Filed.v2"]["x-quipu-owner"], "registry");
    assert_eq!(messages["fees-value"].get("x-quipu-owner"), None);
    assert!(document["channels"]["fees"]["messages"]["fees-value"].is_object(), "{document:#}");
    let operations = &document["operations"];
    assert_eq!(operations["filing_send_cases"]["messages"].as_array().unwrap().len(), 2);
    let handled = json!([{"$ref": "#/channels/cases/messages/Close"}]);
    assert_eq!(operations["clerk_receive_cases"]["messages"], handled);
}

#[test]
fn a_reference_within_a_schema_is_adapted_and_one_to_a_url_is_never_written() {
    let tree = json!({"items": {"$ref": "#/definitions/a"}, "definitions": {"a": {"$ref": "#"}}});
    let foreign = json!({"examples": [{"$ref": "http://internal/secret"}]});
    let document = asyncapi::document(&catalog(Vec::new(), &[("a/b", tree), ("c", foreign)]), "");
    let schema = &document["components"]["messages"]["a_2Fb"]["payload"]["schema"];
    let resolve = |it: &Value| document.pointer(&it["$ref"].as_str().unwrap()[1..]);
    assert_eq!(resolve(&schema["items"]), Some(&schema["definitions"]["a"]));
    assert_eq!(resolve(&schema["definitions"]["a"]), Some(schema));
    assert!(!document.to_string().contains("http://internal"), "{document:#}");
}

#[test]
fn the_page_lists_kinds_publishers_handlers_and_schemas() {
    let page = page::markdown("Court", &page::blocks(&court()));
    for line in [
        "### Filed.v2",
        "A case was filed.",
        "Its owner is registry.",
        "Version 1 of the command Close.",
        "| cases | publisher | filing | 1971-01-01 |",
        "| cases | handler | clerk | 1971-01-01 |",
        "  \"type\": \"integer\"",
        "| fees | fees-value | 3 |  |  |",
    ] {
        assert!(page.lines().any(|it| it == line), "{line:?} is not in\n{page}");
    }
}

#[test]
fn no_text_from_a_client_becomes_markup() {
    let hostile = "</pre><script>[x](y)|\n```\n# z";
    let announcements = vec![announced(hostile, hostile, 1, false)];
    let schemas = [(hostile, json!({"description": hostile, "x-owner": hostile}))];
    let blocks = page::blocks(&catalog(announcements, &schemas));
    let html = page::html(hostile, &blocks);
    assert!(!html.contains("<script") && html.contains("&lt;script&gt;"), "{html}");
    assert_eq!(html.matches("</pre>").count(), 1, "{html}");
    let markdown = page::markdown(hostile, &blocks);
    let prose: String = markdown.split("\n````\n").step_by(2).collect();
    // An escaped bracket starts no tag.
    let prose = prose.replace("\\<", "");
    for markup in ["<script", "](", "\n# z", "\n```", ")|"] {
        assert!(!prose.contains(markup), "{markup:?} is in\n{markdown}");
    }
}

#[test]
fn a_topic_has_all_versions_of_the_types_that_it_lists() {
    let subjects = ["Waived", "Waived.v2", "Waived.vat", "Other.v2"].map(|it| (it, json!({})));
    let types = catalog(Vec::new(), &subjects).types;
    let of_fees = types.iter().filter(|(_, it)| it.topics.contains_key("fees"));
    assert_eq!(Vec::from_iter(of_fees.map(|(subject, _)| subject)), ["Waived", "Waived.v2"]);
}
