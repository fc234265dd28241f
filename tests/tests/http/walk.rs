//! The rules that hold for every route of the console.

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quipu_client::queue::NewQueue;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::{AccessChange, Client, NewRecord, NewTopic, Role, User};
use quipu_testkit::read_all;
use serde_json::json;

use super::curl::{Response, encoded};
use super::logins::at;
use super::{Curl, Plain, dead_letter};
use crate::security::{Site, quipu};

const HOSTILE: &str = "\"'><evil>";
const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", "default-src 'none'; script-src 'self'; style-src 'self';"),
    ("content-security-policy", "form-action 'self'; frame-ancestors 'none'; base-uri 'none'"),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Gives a tenant something for every page. Its events contain `TENANT-secret`.
async fn fill(client: &Client, tenant: &str) -> Result<()> {
    let (topic, secret) = (format!("{tenant}.fees"), format!("{tenant}-secret{HOSTILE}"));
    Box::pin(dead_letter(client, tenant, &[&secret])).await?;
    let record = NewRecord::new(&*topic, json!({HOSTILE: secret}).to_string()).key(secret.clone());
    let record = record.header(HOSTILE, HOSTILE).header("ce_correlationid", "C-1");
    client.publish(quipu_events::add_envelope(record, HOSTILE, HOSTILE)?).await?;
    client.admin().commit_offsets(&format!("{tenant}.{HOSTILE}"), [(&topic, 0, 0)]).await?;
    client.queues().declare(NewQueue::new(&topic, format!("{tenant}.{HOSTILE}"))).await?;
    add_clerk(client, tenant).await?;
    let store = format!("{tenant}.stays");
    client.admin().create_topic(NewTopic::store(&store).partitions(1)).await?;
    let event = NewRecord::new(&*store, json!([secret]).to_string()).key(HOSTILE);
    client.publish(quipu_events::add_envelope(event, HOSTILE, HOSTILE)?).await?;
    Box::pin(add_schedule(client, tenant, &secret)).await?;
    let flow = quipu_workflow::Flow::new(&quipu_events::Bus::new(client.clone()), tenant);
    let steps = json!([{"id": "pay", "name": HOSTILE, "action": "pay"}]);
    Box::pin(flow.apply(&json!({"flow": tenant, "name": HOSTILE, "steps": steps}).to_string()))
        .await?;
    flow.start(&[secret]).key(HOSTILE).tenant(HOSTILE).await?;
    let schema = json!({"description": format!("{tenant}-schema{HOSTILE}")}).to_string();
    let schema =
        NewSchema::new(format!("{topic}-value"), SchemaSource::new(SchemaFormat::Json, &schema));
    Ok(client.schemas().register(schema).await.map(drop)?)
}

async fn add_schedule(client: &Client, tenant: &str, name: &str) -> Result<()> {
    let store = format!("schedule.{tenant}");
    client.admin().create_topic(NewTopic::store(&store).partitions(1)).await?;
    let tick = json!({"time": "2020-01-01T03:00:00Z", "cron": "0 3 * * *", "zone": "UTC"});
    let tick = NewRecord::new(&*store, tick.to_string()).key(name.to_owned());
    client.publish(quipu_events::add_envelope(tick, "rules", "Tick")?).await?;
    Ok(())
}

/// Creates the user and the role `TENANT.clerk`.
async fn add_clerk(client: &Client, tenant: &str) -> Result<()> {
    let name = format!("{tenant}.clerk");
    let allow = vec![format!("join:{tenant}-rule-secret{HOSTILE}"), "subscribe:*".to_owned()];
    let role = Role { name: name.clone(), allow, ..Role::default() };
    let user = User { name: name.clone(), roles: vec![name], is_disabled: false };
    let changes = vec![AccessChange::SetRole(role), AccessChange::SetUser(user)];
    Ok(client.admin().change_access(changes).await?)
}

/// Requests each route of a method for a tenant's data, with the fields of a confirmed change.
/// Checks the headers and the markup of each response.
pub(super) async fn walk(curl: &Curl, method: &str, tenant: &str) -> Result<Vec<Response>> {
    let (topic, hostile) = (format!("{tenant}.fees"), encoded(HOSTILE));
    let request = async |(_, route): (&str, &str)| {
        let path =
            route.replace("letters/{topic}", "letters/{topic}.dlq").replace("{topic}", &topic);
        let path = path.replace("{queue}", "{group}").replace("{id}", "{group}");
        let path = path.replace("{group}", &format!("{tenant}.{hostile}"));
        let path = path.replace("{subject}", &format!("{topic}-value"));
        let path = path.replace("{store}", &format!("{tenant}.stays")).replace("{flow}", tenant);
        let own = match route.rsplit('/').next() {
            Some("alter") => "key=retention-time&value=5h".to_owned(),
            Some("edit") => format!("value={}", encoded(&json!([HOSTILE]).to_string())),
            Some("set" | "dead-letter") => format!("topic={topic}&lock=2m&reason={hostile}"),
            Some("add-partitions") => "total=16".to_owned(),
            Some("compatibility") => "level=none".to_owned(),
            Some("start") => {
                let input = encoded(&json!([HOSTILE]).to_string());
                format!("key=new{hostile}&tenant={hostile}&input={input}")
            }
            Some("publish") => format!("key={hostile}&value=1"),
            Some("stream" | "instance" | "send" | "send-all") => {
                format!("key={hostile}&verb=cancel")
            }
            Some("history") => format!("key={hostile}&topic={topic}"),
            Some("audit") => format!("target={tenant}.*"),
            Some("user" | "disable") => format!("user={tenant}.clerk&add={hostile}"),
            Some("role") => format!("role={tenant}.clerk&allow={hostile}"),
            Some("test") => format!("user={tenant}.clerk&permission=join:{hostile}"),
            Some("revoke") => format!("id={hostile}"),
            Some("search") => "q=.".to_owned(),
            _ => format!("at={topic}/0@1&id=C-1&col={hostile}&subject={topic}-value&topic={topic}"),
        };
        let fields =
            format!("{own}&name={tenant}.new&target={topic}.dlq&to=end&letters=0@0&step=apply");
        let (curl, body) =
            (curl.with("-H", "Accept-Encoding: gzip"), if method == "GET" { "" } else { &fields });
        let page = curl.send(method, &format!("{path}?{fields}"), body).await?;
        let is_restricted = HEADERS.iter().all(|(name, part)| page.header(name).contains(part));
        ensure!(is_restricted && page.header("content-encoding").is_empty(), "{}", page.head);
        let is_inert = page.header("content-disposition").starts_with("attachment")
            || page.tags().all(|(tag, _)| tag != "evil" && !tag.contains(" style=\""));
        ensure!(is_inert && page.status < 500, "{page}");
        Ok(page)
    };
    let routes = quipu_console::routes().filter(|it| it.0 == method);
    stream::iter(routes).map(request).buffer_unordered(3).try_collect().await
}

pub(super) fn all_are(pages: Vec<Response>, status: u16, text: &str) -> Result<()> {
    pages.into_iter().try_for_each(|page| page.is(status, text).map(drop))
}

fn none_has(pages: &[Response], text: &str) -> Result<()> {
    let found = pages.iter().find(|page| page.body.contains(text));
    found.map_or(Ok(()), |page| anyhow::bail!("{text} is in {page}"))
}

pub(super) async fn every_route_checks_host_and_origin_and_follows_the_settings(
    plain: &Plain,
) -> Result<()> {
    fill(&plain.client, "west").await?;
    for (method, header, status) in [
        ("GET", "Host: evil.example", 421),
        ("POST", "Host: evil.example", 421),
        ("POST", "Origin: http://127.0.0.1:1", 403),
        ("POST", "Origin: null", 403),
        ("POST", "Sec-Fetch-Site: same-site", 403),
    ] {
        all_are(walk(&plain.at(1).with("-H", header), method, "west").await?, status, "")?;
    }
    for own in [&format!("Origin: {}", plain.cluster.http_url(1)), "Sec-Fetch-Site: same-origin"] {
        plain.at(1).with("-H", own).post("/create-topic", "").await?.is(200, "not enforced")?;
    }
    let proxy = Curl::new(plain.cluster.http_url(3) + "/quipu").with("-H", "Host: ops.example");
    let proxy = proxy.with("-H", "Origin: https://ops.example");
    all_are(walk(&proxy, "POST", "west").await?, 403, "console.read-only")?;
    for page in walk(&proxy, "GET", "west").await? {
        ensure!(page.status == 200 || page.text().contains("console.read-only"), "{page}");
        let mut links = page.body.split("=\"/").skip(1);
        ensure!(links.all(|it| it.starts_with("quipu/")), "a link lacks the path: {page}");
    }
    // A proxy may also remove the path.
    ensure!(
        plain.at(3).get("/search?q=west.sms").await?.header("location") == "/quipu/groups/west.sms"
    );
    ensure!(plain.values("west.fees").await?.len() == 2);
    Ok(())
}

/// The flow `north` has no worker, so a request stays open.
async fn an_operator_sends_only_its_own_verbs(site: &Site) -> Result<()> {
    let rules = ["subscribe:flow.north.*", "request:flow.north.events/cancel"];
    site.set_rules("oncall", &rules, &[]).await?;
    let oncall = at(site, 1).bearer(&site.token("oncall").await?);
    let (path, key) = ("/flows/north/send", encoded(HOSTILE));
    for (verb, status, text) in [("terminate", 403, "DENIED"), ("cancel", 200, "request is stored")]
    {
        let preview = oncall.post(path, &format!("key={key}&verb={verb}&step=preview")).await?;
        oncall.post(path, &preview.form(path)).await?.is(status, text)?;
    }

    oncall.get(&format!("/flows/north/history?key={key}")).await?.is(200, "Request oncall")?;
    let page = oncall.get(&format!("/flows/north/instance?key={key}")).await?;
    let needs = |verb: &str| page.body.contains(&format!("request:flow.north.events/{verb}"));
    ensure!(needs("terminate") && !needs("cancel"), "{page}");
    page.is(200, "oncall waits for a worker").map(drop)
}

pub(super) async fn every_route_shows_only_what_its_viewer_may_see(site: &Site) -> Result<()> {
    tokio::try_join!(fill(&site.client, "north"), fill(&site.client, "south"))?;
    let rules = ["publish:north.*", "subscribe:north.*", "join:north.*", "join:quipu.dlq"];
    site.set_rules("tenant", &rules, &[]).await?;
    quipu(site, "user set vic --role viewer").await?;
    let user = async |name| anyhow::Ok(at(site, 1).bearer(&site.token(name).await?));
    let (admin, tenant, viewer) = (user("admin").await?, user("tenant").await?, user("vic").await?);

    // The administrator is first, so that a shared cache would be filled.
    let mut pages = walk(&admin, "GET", "south").await?;
    // Only a POST supplies the value of an edit.
    let fields =
        format!("letters=0@0&step=preview&value={}", encoded(&json!([HOSTILE]).to_string()));
    let edit = admin.post("/dead-letters/south.fees.dlq/edit", &fields).await?;
    ensure!(edit.tags().all(|(tag, _)| tag != "evil"), "{edit}");
    pages.push(edit);
    let shown = pages.iter().filter(|it| it.text().contains(&format!("south-secret{HOSTILE}")));
    ensure!(shown.count() >= 5);
    // These appear only if the walk gets past a form, or finds data.
    for text in [
        "Redrive the corrected event",
        "This runs the steps",
        "Create south.new",
        "Change 1 setting",
        "Drop 2 records",
        "Dead-letter 2 records",
        "Drop up to",
        "2 unsettled records",
        "0 3 * * *",
    ] {
        ensure!(pages.iter().any(|it| it.text().contains(text)), "no page has {text:?}");
    }
    all_are(pages, 200, "")?;
    let own = walk(&tenant, "GET", "north").await?;
    ensure!(none_has(&own, "north-secret").is_err());
    none_has(&own, "south")?;
    for method in ["GET", "POST"] {
        all_are(walk(&at(site, 1), method, "south").await?, 401, "Log in")?;
        none_has(&walk(&tenant, method, "south").await?, "south-")?;
        none_has(&walk(&viewer, method, "south").await?, "-secret")?;
        walk(&admin, method, &encoded(HOSTILE)).await?;
    }
    tenant.get("/record?at=north.fees/0@0").await?.is(200, "north.sms dead letter")?;
    tenant.get("/trace?id=north-secret").await?.is(200, "newest at north.fees/0@1")?;
    viewer.get("/trace?id=C-1").await?.is(200, "You may not search events")?;
    Box::pin(an_operator_sends_only_its_own_verbs(site)).await?;
    quipu(site, "user set newcomer").await?;
    user("newcomer").await?.get("/").await?.is(200, "You have no roles")?;
    viewer.get("/topics/south.fees").await?.is(200, "subscribe:south.fees")?;
    ensure!(read_all(&site.client, "south.fees").await?.len() == 2);
    let users = site.client.admin().list_access().await?.users;
    ensure!(users.iter().any(|it| it.name == "south.clerk" && !it.is_disabled));
    let topics = quipu(site, "topic list -o json").await?;
    ensure!(!topics.contains("south.new") && !topics.contains("\"5h\""));
    let log = site.secured.cluster.nodes()[0].log();
    ensure!(log.contains("/topics/{topic}/rows") && !log.contains("step=apply"));
    Ok(())
}
