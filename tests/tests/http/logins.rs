//! The HTTP port with TLS and logins.

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_testkit::until;
use serde_json::{Value, json};

use super::access::{
    a_browser_shows_access_and_takes_it_away, a_section_is_offered_only_with_its_permission,
    the_audit_log_names_the_author_of_each_change,
};
use super::curl::{Response, encoded, parameter};
use super::streams::Events;
use super::walk::{all_are, every_route_shows_only_what_its_viewer_may_see, walk};
use super::{Curl, WAIT, the_documented_commands_work};
use crate::security::issuer::{CLIENT_SECRET, Issuer, changed};
use crate::security::secured::Secured;
use crate::security::{Site, cases, quipu, recorded};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_has_the_rights_of_its_login() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let settings = [
        "log.filter=info,openraft=error,quipu_gateway=trace,quipu_console=trace",
        "http.url=https://ops.example",
        "console.oidc-client-id=ui",
        "console.oidc-client-secret=env:SECRET",
    ];
    let mut secured = Secured::prepare(3, &settings).await?;
    let (issuer, ca) = (Box::pin(Issuer::start(&secured)).await?, secured.path("issuer/ca.crt"));
    secured.cluster.open_http()?;
    for node in 1..=3 {
        secured.configure_tls(node);
        let node = secured.cluster.node(node);
        node.set_flag(&format!("console.oidc-issuer={}", issuer.url));
        node.set_flag(&format!("console.oidc-ca={}", ca.display()));
        node.set_variable("SECRET", CLIENT_SECRET);
    }
    let site = Site::start_prepared(secured).await?;
    site.client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    site.set_rules("clerk", &["publish:fees", "subscribe:fees", "join:sms"], &[]).await?;
    let the_provider_logs_in = |site| a_login_with_the_provider_ends_at_any_node(site, &issuer);
    cases! {
        site;
        the_api_accepts_only_a_valid_bearer_token
        the_cookie_has_a_browser_token_until_the_logout
        the_provider_logs_in
        a_principal_may_use_ten_credentials_concurrently
        publishing_with_the_schema_of_a_topic_needs_no_further_rule
        the_audit_log_names_the_author_of_each_change
        a_section_is_offered_only_with_its_permission
        a_browser_shows_access_and_takes_it_away
        every_route_shows_only_what_its_viewer_may_see
    }
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_gets_the_rights_of_the_certificate_of_the_node() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut secured =
        Secured::prepare(1, &["auth.client=accept", "auth.client-certificate=required"]).await?;
    secured.cluster.open_http()?;
    let site = Site::start_prepared(secured).await?;
    let file = |name| site.secured.path("user-admin").join(name).display().to_string();
    let curl = at(&site, 1).with("--cert", file("tls.crt")).with("--key", file("tls.key"));
    all_are(walk(&curl, "GET", "any").await?, 401, "Log in")?;
    for path in ["/v1/topics/fees/events", "/create-topic", "/login"] {
        curl.post(path, "token=").await?.is(401, "")?;
        curl.bearer("wrong").post(path, "token=wrong").await?.is(401, "")?;
    }
    site.set_rules("clerk", &[], &[]).await?;
    let page = curl.bearer(&site.token("clerk").await?).get("/topics").await?.is(200, "clerk")?;
    ensure!(!page.body.contains("\"/access\""), "govern is enforced in this mode too: {page}");
    site.end();
    Ok(())
}

pub(super) fn at(site: &Site, node: u64) -> Curl {
    let curl = Curl::new(site.secured.cluster.http_url(node));
    curl.with("--cacert", site.secured.path("ca.crt").display())
}

/// The first cookie of a response as `NAME=VALUE`, if its attributes protect it.
pub(super) fn cookie(response: &Response) -> Result<String> {
    let parts = Vec::from_iter(response.header("set-cookie").split("; "));
    let is_protected =
        ["HttpOnly", "SameSite=Lax", "Secure", "Path=/"].iter().all(|it| parts.contains(it));
    ensure!(is_protected && parts[0].starts_with("__Host-"), "{parts:?}: {response}");
    Ok(parts[0].to_owned())
}

async fn publishing_with_the_schema_of_a_topic_needs_no_further_rule(site: &Site) -> Result<()> {
    site.client.admin().create_topic(NewTopic::new("avro")).await?;
    site.client
        .schemas()
        .register(NewSchema::new("avro-value", SchemaSource::new(SchemaFormat::Avro, super::AVRO)))
        .await?;
    site.set_rules("writer", &["publish:avro", "subscribe:avro"], &[]).await?;
    let writer = at(site, 1).bearer(&site.token("writer").await?);
    writer.post("/v1/topics/avro/events", r#"{"amount":1}"#).await?.is(200, "")?;
    writer.get("/v1/topics/avro/records").await?.is(200, r#""decoded":{"amount":1}"#).map(drop)
}

async fn a_principal_may_use_ten_credentials_concurrently(site: &Site) -> Result<()> {
    site.set_rules("many", &["subscribe:fees"], &[]).await?;
    let caller = async |user| anyhow::Ok(at(site, 3).bearer(&site.token(user).await?));
    // This session is idle afterwards, so it does not count.
    caller("many").await?.get("/v1/topics/fees/records").await?.is(200, "")?;
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(Events::open(&caller("many").await?, "fees").await?);
    }
    caller("many").await?.get("/v1/topics/fees/records").await?.is(429, r#""limit":"10""#)?;
    caller("clerk").await?.get("/v1/topics/fees/records").await?.is(200, "").map(drop)
}

async fn the_api_accepts_only_a_valid_bearer_token(site: &Site) -> Result<()> {
    let (token, curl) = (site.token("clerk").await?, at(site, 1));
    let clerk = |node| at(site, node).bearer(&token).with("--interface", "127.0.0.9");
    the_documented_commands_work([1, 2, 3].map(clerk)).await?;
    let lines = recorded(&site.client).await?.into_iter().map(|it| it.record);
    let claims =
        Vec::from_iter(lines.filter_map(|it| Some(it.principal? + " " + &it.claimed_address?)));
    ensure!(!claims.is_empty() && claims.iter().all(|it| it == "clerk 127.0.0.9"), "{claims:?}");

    site.set_rules("guest", &["describe:fees"], &[]).await?;
    let cookie = cookie(&curl.post("/login", &format!("token={token}")).await?)?;
    for (curl, status) in [
        (curl.with("-b", cookie), 401),
        (curl.with("-u", format!("clerk:{token}")), 401),
        (curl.bearer("wrong"), 401),
        (curl.bearer(&site.token("guest").await?), 403),
    ] {
        curl.get("/v1/topics/fees/events").await?.is(status, "")?;
        curl.post("/v1/topics/fees/events", "a").await?.is(status, "")?;
        curl.post("/v1/groups/sms/receive?topic=fees", "").await?.is(status, "")?;
    }
    let mut events = Events::open(&clerk(2), "fees").await?;
    site.revoke(&token).await?;
    let last = events.next().await?;
    ensure!(last["event"] == "problem" && last["status"] == 401, "{last}");
    ensure!(events.next().await?.is_null());
    clerk(2).get("/v1/topics/fees/records").await?.is(401, "").map(drop)
}

async fn the_cookie_has_a_browser_token_until_the_logout(site: &Site) -> Result<()> {
    let (api, browser) = (site.token("clerk").await?, quipu(site, "access login -o raw").await?);
    let form = at(site, 1).get("/topics?q=fe").await?.is(401, "Log in")?.form("/login");
    for (token, user) in [(&api, "clerk"), (&browser, "admin")] {
        let form = format!("{form}&token={}", encoded(token));
        at(site, 1)
            .with("-H", "Origin: https://evil.example")
            .post("/login", &form)
            .await?
            .is(403, "")?;
        let response = at(site, 1).post("/login", &form).await?.is(303, "")?;
        let (cookie, cluster) = (cookie(&response)?, site.client.cluster_id().context("no id")?);
        ensure!(response.header("location") == "/topics?q=fe");
        ensure!(cookie.contains(&cluster) && !cookie.contains(&api));
        let [two, three] = [2, 3].map(|node| at(site, node).with("-b", &cookie));
        three.get("/logout").await?;
        two.get("/topics").await?.is(200, user)?;
        ensure!(three.post("/logout", "").await?.is(303, "")?.head.contains("Max-Age=0"));
        until("the logout", WAIT, async || two.get("/topics").await?.is(401, "Log in")).await?;
    }
    at(site, 1).bearer(&api).get("/v1/topics/fees/records").await?.is(200, "").map(drop)
}

async fn a_login_with_the_provider_ends_at_any_node(site: &Site, issuer: &Issuer) -> Result<()> {
    let flags = "--audience quipu --console-client ui --keys-ca certs/issuer/ca.crt";
    quipu(site, &format!("issuer set corp --iss {} {flags}", issuer.url)).await?;
    at(site, 1).get("/login/provider?next=//evil.example").await?.is(400, "next")?;
    let started = at(site, 1).get("/login/provider?next=/groups").await?.is(303, "")?;
    let (url, own) = (started.header("location"), cookie(&started)?);
    ensure!(
        url.starts_with(&issuer.url)
            && parameter(url, "redirect_uri") == "https://ops.example/login/callback"
    );
    let (state, challenge) = (parameter(url, "state"), parameter(url, "code_challenge"));
    let finish = async |cookie: &str, state: &str, challenge: &str, claims: Value| {
        let code = issuer.code(
            challenge,
            changed(json!({"aud": "ui", "nonce": parameter(url, "nonce")}), claims),
        );
        at(site, 2)
            .with("-b", cookie)
            .get(&format!("/login/callback?state={state}&code={code}"))
            .await
    };
    let done = finish(&own, &state, &challenge, json!({})).await?.is(303, "")?;
    ensure!(done.header("location") == "/groups");
    at(site, 3).with("-b", cookie(&done)?).get("/groups").await?.is(200, "corp/ana")?;

    let [groups, evil] = ["/groups", "//evil.example"].map(crate::security::issuer::encode);
    for (cookie, state, challenge, claims, status, why) in [
        (&*own, "other", &*challenge, json!({}), 401, "state"),
        ("other=1", &state, &challenge, json!({}), 401, "state"),
        (&own, &state, "other", json!({}), 401, "code"),
        (&own, &state, &challenge, json!({"nonce": "other"}), 401, "nonce"),
        (&own, &state, &challenge, json!({"nonce": null}), 401, "nonce"),
        (&own, &state, &challenge, json!({"aud": "other"}), 401, ""),
        (&own.replace(&groups, &evil), &state, &challenge, json!({}), 400, "next"),
    ] {
        let refused = finish(cookie, state, challenge, claims).await?.is(status, why)?;
        ensure!(refused.header("set-cookie").is_empty(), "{refused}");
    }
    Ok(())
}
