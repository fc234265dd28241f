//! The endpoints and error codes of `docs/reference/schema-registry.md`.

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_runtime::free_ports;
use quipu_testkit::DevNode;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::http::{CONTENT_TYPE, Http};

const REGISTER: &str = "POST /subjects/fees/versions";

/// The body of a request with an Avro record, whose fields have the type `kind` and no defaults.
fn avro(name: &str, fields: &[&str], kind: &str) -> String {
    let fields: Vec<Value> = fields.iter().map(|it| json!({ "name": it, "type": kind })).collect();
    let schema = json!({ "type": "record", "name": name, "fields": fields });
    json!({ "schema": schema.to_string() }).to_string()
}

#[tokio::test]
async fn the_http_port_follows_the_contract_of_confluents_registry() -> Result<()> {
    let address = free_ports(1)?[0];
    let node = DevNode::start(&[&format!("listeners.schema-registry={address}")]).await?;
    let http = Http::new(address);
    // A request whose body never arrives delays no other request.
    let mut stalled = TcpStream::connect(address).await?;
    let head =
        format!("{REGISTER} HTTP/1.1\r\n{CONTENT_TYPE}\r\ncontent-length: 4000000\r\n\r\n{{");
    stalled.write_all(head.as_bytes()).await?;

    Box::pin(versions_are_registered_and_read(&http)).await?;
    Box::pin(all_schemas_are_listed(&http)).await?;
    Box::pin(an_incompatible_version_is_rejected_with_every_reason(&http)).await?;
    Box::pin(levels_are_set_and_inherited(&http)).await?;
    Box::pin(modes_forbid_and_import_versions(&http)).await?;
    Box::pin(javas_text_finds_the_registered_file(&http)).await?;
    Box::pin(only_an_import_introduces_an_illegal_name(&http)).await?;
    Box::pin(protobuf_has_references_and_a_serialized_form(&http)).await?;
    Box::pin(bad_requests_get_typed_errors(&http)).await?;
    Box::pin(a_web_page_changes_nothing(&http)).await?;
    Box::pin(versions_are_deleted_in_two_steps(&http)).await?;
    Box::pin(a_topic_is_associated_only_with_its_schema_subject(&node, &http)).await
}

#[tokio::test]
async fn the_http_ports_reject_the_host_name_of_a_web_page() -> Result<()> {
    let address = free_ports(1)?[0];
    let node = DevNode::start(&[&format!("listeners.schema-registry={address}")]).await?;
    let page = Http { host: "rebound.example:8081", ..Http::new(address) };
    ensure!(page.fails("GET /subjects", "", 421).await?.contains("http.hosts"));
    Http { host: "localhost:8081", ..page }.ok("GET /subjects", "").await?;
    let metrics = Http::new(node.metrics_address());
    for path in ["/metrics", "/health/cluster"] {
        let request = format!("GET {path} HTTP/1.1\r\nhost: rebound.example\r\n\r\n");
        let response = String::from_utf8(metrics.exchange(request.as_bytes()).await?)?;
        ensure!(response.starts_with("HTTP/1.1 421"), "{response:.300}");
    }
    Ok(())
}

async fn versions_are_registered_and_read(http: &Http) -> Result<()> {
    http.returns("GET /", "", json!({})).await?;
    http.returns("GET /schemas/types", "", json!(["AVRO", "JSON", "PROTOBUF"])).await?;
    let (first, second) = (avro("Fee", &["a", "b", "c"], "int"), avro("Fee", &["a", "b"], "int"));
    let registered = http.ok(&format!("{REGISTER}?normalize=False"), &first).await?;
    let id = &registered["id"];
    http.returns(REGISTER, &first, registered.clone()).await?;
    ensure!(http.ok(REGISTER, &second).await?["version"] == 2);
    ensure!(http.ok("POST /subjects/a%2Fb/versions", &first).await?["id"] == *id);

    http.returns("GET /subjects/", "", json!(["a/b", "fees"])).await?;
    http.returns("GET /subjects?subjectPrefix=a%2F", "", json!(["a/b"])).await?;
    http.returns("GET /subjects?subjectPrefix=:*:&offset=1&limit=-1", "", json!(["fees"])).await?;
    http.returns("GET /subjects/fees/versions", "", json!([1, 2])).await?;
    let version = http.ok("GET /subjects/fees/versions/1", "").await?;
    ensure!(version["subject"] == "fees" && version["id"] == *id, "{version}");
    http.returns("POST /subjects/fees", &first, version.clone()).await?;
    ensure!(http.ok("GET /subjects/fees/versions/latest", "").await?["version"] == 2);

    let text = version["schema"].as_str().context("no schema")?;
    ensure!(http.send("GET /subjects/fees/versions/1/schema", "").await?.body == text);
    ensure!(http.send(&format!("GET /schemas/ids/{id}/schema"), "").await?.body == text);
    let by_id = http.ok(&format!("GET /schemas/ids/{id}?fetchMaxId=true&subject="), "").await?;
    ensure!(by_id["schema"] == text && by_id["maxId"].as_u64() > id.as_u64(), "{by_id}");
    let guid = registered["guid"].as_str().context("no GUID")?;
    ensure!(http.ok(&format!("GET /schemas/guids/{guid}"), "").await?["schema"] == text);
    http.returns(&format!("GET /schemas/ids/{id}/subjects"), "", json!(["a/b", "fees"])).await?;
    let used = json!([{ "subject": "a/b", "version": 1 }, { "subject": "fees", "version": 1 }]);
    http.returns(&format!("GET /schemas/ids/{id}/versions"), "", used).await
}

async fn all_schemas_are_listed(http: &Http) -> Result<()> {
    let other = http.ok("GET /subjects/a%2Fb/versions/1", "").await?;
    let first = http.ok("GET /subjects/fees/versions/1", "").await?;
    let second = http.ok("GET /subjects/fees/versions/2", "").await?;
    http.returns("GET /schemas", "", json!([other, first, second])).await?;
    http.returns("GET /schemas?latestOnly=true", "", json!([other, second])).await?;
    http.returns("GET /schemas?subjectPrefix=f&offset=1&limit=1", "", json!([second])).await?;
    http.returns("GET /schemas?subjectPrefix=x", "", json!([])).await
}

async fn an_incompatible_version_is_rejected_with_every_reason(http: &Http) -> Result<()> {
    let text = avro("Fee", &["a", "b"], "string");
    let message = http.fails(REGISTER, &text, 40_901).await?;
    for path in ["fees/versions", "fees/versions/latest", "fees/versions/2"] {
        let checked = http.ok(&format!("POST /compatibility/subjects/{path}"), &text).await?;
        let reasons = checked["messages"].as_array().context("no messages")?;
        ensure!(checked["is_compatible"] == false && reasons.len() == 2, "{checked}");
        let is_listed = |reason: &Value| reason.as_str().is_some_and(|it| message.contains(it));
        ensure!(reasons.iter().all(is_listed), "{message}");
    }
    let compatible = json!({ "is_compatible": true, "messages": [] });
    http.returns("POST /compatibility/subjects/new/versions/latest", &text, compatible).await?;
    http.fails("POST /compatibility/subjects/fees/versions/9", &text, 40_402).await?;
    http.fails("POST /subjects/fees", &text, 40_403).await?;
    http.returns("GET /subjects/fees/versions", "", json!([1, 2])).await
}

async fn levels_are_set_and_inherited(http: &Http) -> Result<()> {
    let config =
        |level, policy| json!({ "compatibilityLevel": level, "compatibilityPolicy": policy });
    http.returns("GET /config", "", config("BACKWARD", "STRICT")).await?;
    http.fails("GET /config/free", "", 40_408).await?;
    let full = json!({ "compatibility": "FULL" });
    http.returns("PUT /config", &full.to_string(), full.clone()).await?;
    http.returns("GET /config/free?defaultToGlobal=true", "", config("FULL", "STRICT")).await?;
    http.returns("DELETE /config", "", config("FULL", "STRICT")).await?;

    let none = json!({ "compatibility": "NONE", "compatibilityPolicy": "LENIENT" });
    http.returns("PUT /config/free", &none.to_string(), none.clone()).await?;
    for kind in ["int", "string"] {
        http.ok("POST /subjects/free/versions", &avro("Free", &["a"], kind)).await?;
    }
    http.returns("DELETE /config/free", "", config("NONE", "LENIENT")).await?;
    http.fails("DELETE /config/free", "", 40_401).await?;
    http.fails("POST /subjects/free/versions", &avro("Free", &["a"], "boolean"), 40_901).await?;
    Ok(())
}

async fn modes_forbid_and_import_versions(http: &Http) -> Result<()> {
    http.returns("GET /mode", "", json!({ "mode": "READWRITE" })).await?;
    http.fails("GET /mode/old", "", 40_409).await?;
    http.returns("PUT /mode/old", r#"{"mode":"IMPORT"}"#, json!({ "mode": "IMPORT" })).await?;
    let imported = json!({ "schema": r#""string""#, "id": 700, "version": 7 }).to_string();
    let registered = http.ok("POST /subjects/old/versions", &imported).await?;
    ensure!(registered["id"] == 700 && registered["version"] == 7, "{registered}");
    http.ok("PUT /mode/old", r#"{"mode":"READONLY"}"#).await?;
    http.fails("DELETE /subjects/old", "", 42_205).await?;
    http.returns("DELETE /mode/old", "", json!({ "mode": "READONLY" })).await?;
    http.returns("DELETE /subjects/old", "", json!([7])).await
}

async fn javas_text_finds_the_registered_file(http: &Http) -> Result<()> {
    let plain = r#"{"type":"array","items":"int","doc":"d"}"#;
    let file = json!({ "schema": format!("/* licence */ {plain}") }).to_string();
    let printed = json!({ "schema": r#"{"type":"array","items":"int"}"# }).to_string();
    let registered = http.ok("POST /subjects/java/versions", &file).await?;
    ensure!(http.ok("POST /subjects/java", &printed).await?["schema"] == plain);
    http.returns("POST /subjects/java/versions", &printed, registered).await
}

async fn only_an_import_introduces_an_illegal_name(http: &Http) -> Result<()> {
    let (register, first) = ("POST /subjects/shop/versions", avro("shop-db.Row", &["a"], "int"));
    ensure!(http.fails(register, &first, 42_201).await?.contains("not a legal name"));
    http.fails("POST /compatibility/subjects/shop/versions", &first, 42_201).await?;
    http.ok("PUT /mode/shop", r#"{"mode":"IMPORT"}"#).await?;
    http.ok(register, &first.replacen('{', r#"{"id":800,"#, 1)).await?;
    http.ok("DELETE /mode/shop", "").await?;
    ensure!(http.ok(register, &first).await?["id"] == 800);
    ensure!(http.ok(register, &avro("shop-db.Row", &["a"], "long")).await?["version"] == 2);
    Ok(())
}

async fn protobuf_has_references_and_a_serialized_form(http: &Http) -> Result<()> {
    let money = r#"syntax = "proto3"; message Money { int64 cents = 1; }"#;
    let money = json!({ "schemaType": "PROTOBUF", "schema": money });
    http.ok("POST /subjects/money/versions", &money.to_string()).await?;
    let fine = r#"syntax = "proto3"; import "money.proto"; message Fine { Money amount = 1; }"#;
    let references =
        |version| json!([{ "name": "money.proto", "subject": "money", "version": version }]);
    let body = json!({ "schemaType": "PROTOBUF", "schema": fine, "references": references(-1) });
    let id = http.ok("POST /subjects/fines/versions", &body.to_string()).await?["id"].take();

    let serialized = http.ok(&format!("GET /schemas/ids/{id}?format=serialized"), "").await?;
    ensure!(serialized["references"] == references(1), "{serialized}");
    ensure!(serialized["schema"].as_str().is_some_and(|it| !it.contains(' ')), "{serialized}");
    ensure!(http.ok("POST /subjects/fines", &serialized.to_string()).await?["id"] == id);
    http.returns("GET /subjects/money/versions/1/referencedby", "", json!([id])).await?;
    http.fails("DELETE /subjects/money", "", 42_206).await?;
    Ok(())
}

async fn bad_requests_get_typed_errors(http: &Http) -> Result<()> {
    let valid = avro("Fee", &["a"], "int");
    let long_subject = format!("POST /subjects/{}/versions", "x".repeat(10 << 10));
    let too_large = json!({ "schema": " ".repeat((1 << 20) + 1) }).to_string();
    let (huge, deep) = (" ".repeat((4 << 20) + 1), format!(r#"{{"x":{}"#, "[".repeat(10_000)));
    let cases: &[(&str, &str, u32)] = &[
        ("GET /subjects/unknown/versions", "", 40_401),
        ("GET /subjects/fees/versions/9", "", 40_402),
        ("GET /schemas/ids/999999", "", 40_403),
        ("GET /schemas/ids/-1", "", 40_403),
        ("GET /schemas/guids/1", "", 40_403),
        ("GET /subjects/fees/versions/0", "", 42_202),
        ("GET /subjects/fees/versions/first", "", 42_202),
        ("GET /subjects/%ff/versions", "", 400),
        ("GET /subjects?limit=many", "", 400),
        ("GET /topics", "", 404),
        ("PUT /subjects", "{}", 405),
        (REGISTER, "", 400),
        (REGISTER, &deep, 400),
        (REGISTER, "{}", 42_201),
        (REGISTER, r#"{"schema":"no JSON"}"#, 42_201),
        (REGISTER, r#"{"schema":"{}","schemaType":"XML"}"#, 42_201),
        (REGISTER, r#"{"schema":"\"int\"","ruleSet":{"domainRules":[{}]}}"#, 42_201),
        (REGISTER, &too_large, 42_209),
        (REGISTER, &huge, 413),
        (&long_subject, &valid, 42_208),
        ("PUT /config", r#"{"compatibility":"BACKWARDS"}"#, 42_203),
        ("PUT /config", "{}", 42_203),
        ("PUT /config", r#"{"compatibility":"NONE","compatibilityGroup":"major"}"#, 42_205),
        ("PUT /mode", r#"{"mode":"OFF"}"#, 42_204),
    ];
    for (request, body, code) in cases {
        http.fails(request, body, *code).await?;
    }
    http.returns("GET /subjects/fees/versions", "", json!([1, 2])).await
}

async fn a_web_page_changes_nothing(http: &Http) -> Result<()> {
    let (page, valid) = (http.with("origin: http://example.org"), avro("Fee", &["a"], "int"));
    page.fails(REGISTER, &valid, 40_301).await?;
    page.fails("DELETE /subjects/fees", "", 40_301).await?;
    page.fails("OPTIONS /subjects/fees", "", 40_301).await?;
    let untyped = Http { headers: Vec::new(), ..http.clone() };
    untyped.fails(REGISTER, &valid, 415).await?;
    untyped.with("content-type: text/plain").fails(REGISTER, &valid, 415).await?;
    let read = page.send("GET /subjects/fees/versions", "").await?;
    ensure!(read.body == "[1,2]" && !read.head.contains("access-control"), "{read:?}");
    Ok(())
}

async fn versions_are_deleted_in_two_steps(http: &Http) -> Result<()> {
    http.fails("DELETE /subjects/fees/versions/2?permanent=true", "", 40_407).await?;
    http.returns("DELETE /subjects/fees/versions/latest", "", json!(2)).await?;
    http.fails("DELETE /subjects/fees/versions/2", "", 40_406).await?;
    http.returns("GET /subjects/fees/versions?deleted=true", "", json!([1, 2])).await?;
    http.returns("GET /subjects/fees/versions?deletedOnly=true", "", json!([2])).await?;
    ensure!(http.ok("GET /schemas?subjectPrefix=fees", "").await?[1].is_null());
    ensure!(
        http.ok("GET /schemas?subjectPrefix=fees&deleted=true", "").await?[1]["deleted"] == true
    );
    http.returns("DELETE /subjects/fees/versions/2?permanent=true", "", json!(2)).await?;
    http.fails("DELETE /subjects/fees?permanent=true", "", 40_405).await?;
    http.returns("DELETE /subjects/fees", "", json!([1])).await?;
    http.fails("DELETE /subjects/fees", "", 40_404).await?;
    http.returns("GET /subjects?deletedOnly=true", "", json!(["fees", "old"])).await?;
    http.returns("DELETE /subjects/fees?permanent=true", "", json!([1])).await?;
    http.fails("GET /subjects/fees/versions?deleted=true", "", 40_401).await?;
    Ok(())
}

async fn a_topic_is_associated_only_with_its_schema_subject(
    node: &DevNode,
    http: &Http,
) -> Result<()> {
    let admin = node.client().await?.admin();
    admin.create_topic(NewTopic::new("plain")).await?;
    admin.create_topic(NewTopic::new("named").set("schema-subject", "fines")).await?;
    let request = |topic: &str, kind: &str| {
        format!("GET /associations/resources/-/{topic}?resourceType=topic&associationType={kind}")
    };
    for (topic, kind) in
        [("plain", "value"), ("missing", "value"), ("a%20b", "value"), ("named", "key")]
    {
        http.returns(&request(topic, kind), "", json!([])).await?;
    }
    let found = http.ok(&format!("{}&offset=0&limit=-1", request("named", "value")), "").await?;
    ensure!(found[0]["subject"] == "fines" && found[1].is_null(), "{found}");
    Ok(())
}
