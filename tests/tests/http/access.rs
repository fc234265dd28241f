//! The pages for the audit log and for access, with the token of a browser.

use anyhow::{Context, Result, ensure};
use quipu_client::queue::NewQueue;
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::until;

use super::curl::{Response, encoded};
use super::logins::{at, cookie};
use super::{Curl, WAIT};
use crate::security::{Site, recorded};

async fn browser(site: &Site, user: &str) -> Result<Curl> {
    let form = format!("token={}", encoded(&site.token(user).await?));
    let response = at(site, 1).post("/login", &form).await?;
    Ok(at(site, 1).with("-b", cookie(&response)?))
}

/// Requests all steps of a search, as the script does, and joins them.
async fn search(curl: &Curl, path: &str) -> Result<Response> {
    let mut page = curl.get(path).await?.is(200, "found in")?;
    let mut next = page.attributes("data-next").pop();
    while let Some(path) = next {
        let step = curl.get(&path).await?.is(200, "found in")?;
        next = step.attributes("data-next").pop();
        page.body += &step.body;
    }
    Ok(page)
}

pub(super) async fn the_audit_log_names_the_author_of_each_change(site: &Site) -> Result<()> {
    let admin = site.client.admin();
    admin.create_topic(NewTopic::new("deeds").partitions(1)).await?;
    site.client.queues().declare(NewQueue::new("deeds", "notary")).await?;
    site.set_rules("ivy", &["describe:*", "subscribe:__audit"], &[]).await?;
    admin.create_topic(NewTopic::new("wills.dlq").partitions(1)).await?;
    site.client.publish(NewRecord::new("wills.dlq", "letter")).await?;
    admin.commit_offsets("quipu.dlq", [("wills.dlq", 0, 1)]).await?;
    let governor = browser(site, "admin").await?;
    governor.post("/access/disable", "user=admin&step=apply").await?;
    recorded(&site.client).await?;
    let auditor = browser(site, "ivy").await?;

    for (path, expected) in [
        ("/audit?principal=adm*&action=create&target=deeds", [true, false]),
        ("/audit?principal=ivy&target=deeds", [false, false]),
        ("/topics/deeds/history", [true, true]),
        ("/queues/notary/history?topic=deeds", [false, true]),
        ("/groups/notary/history", [false, false]),
    ] {
        let page = search(&auditor, path).await?.is(200, "start of the retained log")?;
        let rows = ["CreateTopic OK admin deeds", "DeclareQueue OK admin notary"];
        ensure!(rows.map(|row| page.text().contains(row)) == expected, "{page}");
    }

    for path in ["/audit?target=wills.dlq", "/topics/wills.dlq/history"] {
        let page = search(&auditor, path).await?.is(200, "Show reads and writes")?;
        page.is(200, "Redrive or discard OK admin wills.dlq")?;
    }

    for (path, text) in [
        ("/audit?principal=admin&target=wills.dlq", "Publish OK admin wills.dlq 1 event"),
        ("/audit?principal=admin&outcome=denied", "disable user admin; a browser token"),
    ] {
        search(&auditor, path).await?.is(200, text)?;
    }

    // The page is full after one more row, so the search stops before the creation of the topic.
    let partial = search(&auditor, "/audit?target=deeds&found=49").await?;
    partial.is(200, "not searched yet")?.is(200, "Older records").map(drop)
}

pub(super) async fn a_section_is_offered_only_with_its_permission(site: &Site) -> Result<()> {
    site.set_rules("inspector", &["subscribe:__audit"], &[]).await?;
    for (user, statuses) in
        [("admin", [200, 200]), ("inspector", [200, 403]), ("clerk", [403, 403])]
    {
        let curl = browser(site, user).await?;
        let hits = curl.get("/search?suggest=1&q=audit").await?.attributes("href");
        ensure!(hits.iter().any(|it| it == "/audit") == (statuses[0] == 200), "{user}: {hits:?}");

        for (path, status) in ["/audit", "/access"].into_iter().zip(statuses) {
            let page = curl.get(path).await?.is(status, "")?;
            let is_offered = page.attributes("href").iter().any(|it| it == path);
            ensure!(is_offered == (status == 200), "{user}: {page}");
        }
    }

    site.set_rules("starter", &["request:flow.wills.events/start"], &[]).await?;
    let starter = browser(site, "starter").await?;
    starter.get("/flows/wills/start?step=preview").await?.is(200, "runs the latest version")?;
    Ok(())
}

pub(super) async fn a_browser_shows_access_and_takes_it_away(site: &Site) -> Result<()> {
    site.set_rules("-leaky", &["subscribe:fees", "join:$(id)'"], &[]).await?;
    let leaked = site.token("-leaky").await?;
    let other = site.token("-leaky").await?;
    let id = leaked.split('_').nth(1).context("the token has no id")?;
    at(site, 1).bearer(&leaked).get("/access").await?.is(403, "govern")?;
    let admin = browser(site, "admin").await?;

    for (path, text) in [
        ("/access/user?user=-leaky&add=viewer", "user set --role=-leaky --role=viewer -- -leaky"),
        ("/access/role?role=-leaky", r"--allow='join:$(id)'\''' -- -leaky"),
        ("/access/user?user=-leaky&add=admin", "adds the role admin"),
        ("/access/role?role=-leaky&remove-allow=subscribe:fees", "removes the permission"),
        ("/trace?id=--servers%3Devil:1", "--since all -- --servers=evil:1"),
        ("/access/tokens?q=-leaky", "2 valid tokens"),
        ("/access/quotas", "0 quotas"),
        ("/access/denials?q=-leaky", "govern -leaky"),
        ("/access/test?user=-leaky&permission=publish:fees", "Denied: no rule"),
        ("/topics/fees/access", "-leaky -leaky subscribe:fees"),
        ("/access/disable?user=admin", "needs the command line"),
    ] {
        admin.get(path).await?.is(200, text)?;
    }

    for path in ["/access/tokens?q=", "/search?q=", "/audit?target="] {
        let response = admin.get(&format!("{path}{leaked}")).await?.is(303, "")?;
        ensure!(response.header("location") == format!("{path}qt_{id}_"), "{path}");
    }
    admin.get(&format!("/access/tokens?q=qt_{id}_")).await?.is(200, "1 valid token")?;
    admin.get(&format!("/search?suggest=1&q=qt_{id}_")).await?.is(200, &format!("{id} token"))?;

    for (path, query, token) in [
        ("/access/revoke", format!("id={id}"), &leaked),
        ("/access/disable", "user=-leaky".to_owned(), &other),
    ] {
        let caller = at(site, 1).bearer(token);
        let preview = admin.get(&format!("{path}?{query}&step=apply")).await?;
        caller.get("/topics").await?.is(200, "fees")?;
        admin.post(path, &preview.form(path)).await?.is(200, "Done")?;
        until(path, WAIT, async || caller.get("/topics").await?.is(401, "Log in")).await?;
    }
    Ok(())
}
