//! Issuers, user groups and browser tokens through the `quipu` command.

use std::fs;

use anyhow::{Result, ensure};
use quipu_testkit::until;
use serde_json::json;
use tokio::time::timeout;

use crate::security::access::commands::{quipu, try_quipu, with_token};
use crate::security::access::streams::long_poll;
use crate::security::connection::{EXPIRED, denied_unnamed, refused};
use crate::security::issuer::{Behaviour, Issuer};
use crate::security::secured::WAIT;
use crate::security::{PROMPT, Site};

type Fetch = quipu_proto::v1::FetchRequest;

/// `quipu issuer set` must keep the settings that it omits, because resetting them could rename all
/// principals and admit a disabled user again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_manages_issuers_with_commands_and_files() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        changes_of_a_group_or_an_issuer_end_streams_and_an_export_restores_them
        the_doctor_names_an_issuer_whose_keys_cannot_be_fetched
    }
    site.end();
    Ok(())
}

/// Starts an issuer, and adds it with the command line.
async fn add(site: &Site, name: &str, behaviour: Behaviour) -> Result<Issuer> {
    let issuer = Box::pin(Issuer::start(&site.secured)).await?;
    issuer.behave(behaviour);
    let settings = issuer.settings(name);
    fs::write(site.secured.operator.home().join("issuer.pem"), settings.ca)?;
    let (iss, audience) = (settings.iss, &settings.audiences[0]);
    let flags = format!("--audience {audience} --keys-ca issuer.pem --tenant-claim county");
    quipu(site, &format!("issuer set {name} --iss {iss} {flags}")).await?;
    Ok(issuer)
}

async fn changes_of_a_group_or_an_issuer_end_streams_and_an_export_restores_them(
    site: &Site,
) -> Result<()> {
    let (id, admin) = (site.topic("north.fees").await?, site.client.admin());
    let issuer = add(site, "corp", Behaviour::Normal).await?;
    let iss = issuer.settings("corp").iss;
    let partial = format!("issuer set corp --iss {iss} --audience other --may-grant");
    let refusal = try_quipu(site, &partial).await?;
    let omitted = "omits: --keys-ca FILE --tenant-claim county;";
    ensure!(refusal.code == Some(6) && refusal.stderr.contains(omitted), "{refusal:?}");
    quipu(site, "role set clerk --allow subscribe:{tenant}.*").await?;
    quipu(site, "user-group set corp/clerks --role clerk").await?;
    let test = "access test subscribe:north.fees --user corp/ana --user-group corp/clerks --tenant";
    quipu(site, &format!("{test} north")).await?;
    ensure!(try_quipu(site, &format!("{test} south")).await?.code == Some(4));

    let jwt = issuer.jwt(json!({"groups": ["clerks"], "county": "north", "scope": "subscribe:*"}));
    let browser = with_token(site, &jwt, "access login -o raw").await?.good()?.stdout;
    let me = with_token(site, browser.trim(), "access whoami -o json").await?.good()?.json()?;
    let rights = json!([me["roles"], me["tenant"], me["scopes"]]);
    ensure!(rights == json!([["clerk"], "north", ["subscribe:*"]]), "{me}");
    let again = with_token(site, browser.trim(), "access login").await?;
    ensure!(again.stderr.contains("can create a browser token"), "{again:?}");

    let (declared, clerk) = (admin.list_issuers().await?, site.with_token(1, &jwt).await?);
    quipu(site, "cluster export -f logins.yaml").await?;
    let mut poll = long_poll(&clerk, &id).await?;
    quipu(site, "user-group delete corp/clerks --yes").await?;
    denied_unnamed(timeout(PROMPT, poll.failure::<Fetch>()).await?, "subscribe")?;
    quipu(site, "cluster apply -f logins.yaml --yes").await?;
    let mut poll = long_poll(&clerk, &id).await?;
    quipu(site, "issuer delete corp --yes").await?;
    refused(timeout(PROMPT, poll.failure::<Fetch>()).await?, EXPIRED)?;
    quipu(site, "cluster apply -f logins.yaml --yes").await?;
    ensure!(admin.list_issuers().await? == declared);

    // Pruning does not admit a disabled user again, although no file lists it.
    quipu(site, "user disable corp/ana").await?;
    quipu(site, "user-group set corp/interns").await?;
    let file = site.secured.operator.home().join("logins.yaml");
    fs::write(&file, fs::read_to_string(&file)? + "users: []\n")?;
    quipu(site, "cluster apply -f logins.yaml --prune --yes").await?;
    ensure!(admin.list_issuers().await? == declared);
    let disabled = with_token(site, &jwt, "access whoami").await?;
    ensure!(disabled.code == Some(4) && disabled.stderr.contains("disabled"), "{disabled:?}");

    for (filter, phrases) in [
        ("--kind access", ["set issuer corp", r#"tenant_claim\":\"county"#]),
        ("--kind login --principal corp/ana", ["failed", "disabled"]),
    ] {
        until("the audit record", WAIT, async || {
            let tail = try_quipu(site, &format!("audit tail {filter} -o json")).await?.stdout;
            ensure!(tail.lines().any(|line| phrases.iter().all(|it| line.contains(it))), "{tail}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn the_doctor_names_an_issuer_whose_keys_cannot_be_fetched(site: &Site) -> Result<()> {
    let issuer = add(site, "moved", Behaviour::Redirect).await?;
    let waiting = with_token(site, &issuer.jwt(json!({})), "access whoami").await?.stderr;
    ensure!(waiting.contains("keys of its issuer") && !waiting.contains("--servers"), "{waiting}");
    until("the doctor's finding", WAIT, async || {
        let report = try_quipu(site, "doctor").await?.stdout;
        ensure!(
            report.contains("keys of issuer moved") && report.contains("redirects"),
            "{report}"
        );
        Ok(())
    })
    .await
}
