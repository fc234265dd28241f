//! SCRAM on the Kafka port. `quipu-access` tests the syntax, and `tests/kafka` real clients.

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quipu_kafka_wire::api::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use quipu_kafka_wire::{Frame, KafkaError};
use quipu_proto::v1;
use quipu_runtime::free_ports;
use quipu_testkit::{KafkaConnection, metrics};

use super::kafka::connect;
use super::races::lag;
use super::{Site, requests, texts};
use crate::kafka::requests::{fetch, fetch_request};
use crate::security::secured::{Secured, best_of_three};

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";
const TOPIC: &str = "fees";
const USER: &str = "clerk";
const FAILURES: &str = "quipu_auth_failures_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_api_token_is_a_scram_password() -> Result<()> {
    let site = site_with_user("auth.client=require").await?;
    cases! {
        site;
        each_token_of_a_user_works_until_it_is_revoked
        a_later_login_changes_the_token_but_not_the_user
        a_login_without_headers_works
        no_request_passes_between_the_two_messages
        every_bad_login_gets_one_text_and_is_counted
    }
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it starts two clusters"]
async fn a_token_logs_in_after_a_restore() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let location = format!("{}/backup", dir.path().display());
    let source = site_with_user("auth.client=require").await?;
    let token = source.token(USER).await?;
    source.secured.as_admin(&["backup", "create", &location]).await?.good()?;
    source.end();

    let target = empty_site("auth.client=require").await?;
    target.secured.as_admin(&["backup", "restore", &location, "--yes"]).await?.good()?;
    for mechanism in [SHA_256, SHA_512] {
        session(&target, mechanism, &token).await?;
    }
    target.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it needs a cluster of its own"]
async fn without_access_control_a_token_logs_in_and_no_rule_applies() -> Result<()> {
    let site = site_with_user("auth.client=off").await?;
    site.set_rules(USER, &[], &[]).await?;
    let mut kafka = session(&site, SHA_512, &site.token(USER).await?).await?;
    ensure!(read(&mut kafka).await? == KafkaError::None);
    rejected_login(&site, USER, "wrong").await?;
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for nodes that lag"]
async fn a_new_token_logs_in_on_a_node_that_lags() -> Result<()> {
    let mut secured = Secured::prepare(3, &["tls.client=accept", "auth.client=require"]).await?;
    let addresses = free_ports(3)?;
    for (node, address) in (1..=3).zip(&addresses) {
        secured.configure_tls(node);
        secured.cluster.node(node).set_flag(&format!("listeners.kafka={address}"));
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let site = Site::of(secured).await?;
    site.set_rules(USER, &[], &[]).await?;

    // At least one of the two nodes is not the controller, and can lag.
    for (creating, lagging) in [(1, 2), (2, 1)] {
        let admin = site.as_admin(creating).await?;
        best_of_three(async |_| {
            lag(&site, lagging).await?;
            let token = admin.call(requests::new_token(USER)).await?.secret;
            let mut kafka = KafkaConnection::connect(addresses[lagging - 1]).await?;
            log_in(&mut kafka, SHA_256, &token).await?;
            Ok(())
        })
        .await?;
    }
    site.end();
    Ok(())
}

async fn empty_site(auth: &str) -> Result<Site> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    Box::pin(Site::start(1, &["tls.client=accept", auth, &kafka])).await
}

async fn site_with_user(auth: &str) -> Result<Site> {
    let site = empty_site(auth).await?;
    Box::pin(site.topic(TOPIC)).await?;
    site.set_rules(USER, &["subscribe:fees"], &[]).await?;
    Ok(site)
}

fn first_message(user: &str) -> String {
    format!("n,,n={user},r=client")
}

/// The client's final message, and the response that it expects.
fn prove(mechanism: &str, user: &str, token: &str, challenge: &str) -> Result<(String, String)> {
    let (algorithm, derivation) = if mechanism == SHA_256 {
        (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256)
    } else {
        (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512)
    };
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes()).as_ref().to_vec()
    };

    let (nonce, rest) = challenge.split_once(",s=").context("no salt")?;
    let (salt, iterations) = rest.split_once(",i=").context("no iterations")?;
    let salt = STANDARD.decode(salt)?;
    let mut salted = vec![0; algorithm.tag_len()];
    pbkdf2::derive(derivation, iterations.parse()?, &salt, token.as_bytes(), &mut salted);

    let transcript = format!("n={user},r=client,{challenge},c=biws,{nonce}");
    let client_key = sign(&salted, "Client Key");
    let stored_key = digest::digest(algorithm.digest_algorithm(), &client_key);
    let signature = sign(stored_key.as_ref(), &transcript);
    let proof: Vec<u8> =
        client_key.iter().zip(signature).map(|(left, right)| left ^ right).collect();
    let last = format!("c=biws,{nonce},p={}", STANDARD.encode(proof));

    let server_signature = sign(&sign(&salted, "Server Key"), &transcript);
    Ok((last, format!("v={}", STANDARD.encode(server_signature))))
}

async fn choose(kafka: &mut KafkaConnection, version: i16, mechanism: &str) -> Result<()> {
    let response =
        kafka.call(version, SaslHandshakeRequest { mechanism: mechanism.into() }).await?;
    ensure!(response.error_code == KafkaError::None, "{response:?}");
    Ok(())
}

async fn send(kafka: &mut KafkaConnection, message: &str) -> Result<SaslAuthenticateResponse> {
    kafka.call(2, SaslAuthenticateRequest { auth_bytes: message.to_owned().into() }).await
}

/// Starts a login, and returns the challenge.
async fn begin(kafka: &mut KafkaConnection, mechanism: &str, user: &str) -> Result<String> {
    choose(kafka, 1, mechanism).await?;
    let response = send(kafka, &first_message(user)).await?;
    ensure!(response.error_code == KafkaError::None, "{response:?}");
    Ok(String::from_utf8(response.auth_bytes.to_vec())?)
}

/// Logs in as [`USER`], and returns the lifetime of the session in milliseconds.
async fn log_in(kafka: &mut KafkaConnection, mechanism: &str, token: &str) -> Result<i64> {
    let challenge = begin(kafka, mechanism, USER).await?;
    let (last, expected) = prove(mechanism, USER, token, &challenge)?;
    let response = send(kafka, &last).await?;
    ensure!(response.auth_bytes == expected, "{response:?}");
    Ok(response.session_lifetime_ms)
}

async fn session(site: &Site, mechanism: &str, token: &str) -> Result<KafkaConnection> {
    let mut kafka = connect(site).await?;
    log_in(&mut kafka, mechanism, token).await?;
    Ok(kafka)
}

/// Sends a message that must fail and close the connection, and returns the text of the error.
async fn rejected(mut kafka: KafkaConnection, message: &str) -> Result<String> {
    let response = send(&mut kafka, message).await?;
    ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
    ensure!(response.auth_bytes.is_empty(), "{response:?}");
    kafka.is_refused().await?;
    response.error_message.context("no text")
}

async fn rejected_login(site: &Site, user: &str, token: &str) -> Result<String> {
    let mut kafka = connect(site).await?;
    let challenge = begin(&mut kafka, SHA_256, user).await?;
    rejected(kafka, &prove(SHA_256, user, token, &challenge)?.0).await
}

async fn read(kafka: &mut KafkaConnection) -> Result<KafkaError> {
    Ok(fetch(kafka, fetch_request(TOPIC, 0)).await?.error_code)
}

async fn each_token_of_a_user_works_until_it_is_revoked(site: &Site) -> Result<()> {
    let old_token = site.token(USER).await?;
    let new_token = site.token(USER).await?;
    let mut old = session(site, SHA_256, &old_token).await?;
    let mut new = session(site, SHA_512, &new_token).await?;
    ensure!(read(&mut old).await? == KafkaError::None);

    site.revoke(&old_token).await?;
    old.closed().await?;
    ensure!(read(&mut new).await? == KafkaError::None);
    let text = rejected_login(site, USER, &old_token).await?;
    ensure!(text.contains("revoked"), "{text}");
    Ok(())
}

async fn a_later_login_changes_the_token_but_not_the_user(site: &Site) -> Result<()> {
    let request = v1::CreateTokenRequest {
        scopes: texts(&["subscribe:other"]),
        lasts_ms: Some(3_600_000),
        ..requests::new_token(USER)
    };
    let limited = site.as_admin(1).await?.call(request).await?.secret;
    let mut kafka = connect(site).await?;
    let lifetime_ms = log_in(&mut kafka, SHA_256, &limited).await?;
    ensure!(lifetime_ms > 0);
    ensure!(read(&mut kafka).await? == KafkaError::TopicAuthorizationFailed);

    let lifetime_ms = log_in(&mut kafka, SHA_256, &site.token(USER).await?).await?;
    ensure!(lifetime_ms == 0);
    site.revoke(&limited).await?;
    ensure!(read(&mut kafka).await? == KafkaError::None);

    let foreign = site.token("admin").await?;
    let challenge = begin(&mut kafka, SHA_256, "admin").await?;
    rejected(kafka, &prove(SHA_256, "admin", &foreign, &challenge)?.0).await?;
    Ok(())
}

async fn send_without_header(kafka: &mut KafkaConnection, message: String) -> Result<String> {
    kafka.write(&Frame::without_header(message.into()).into_bytes()).await?;
    Ok(String::from_utf8(kafka.read_frame().await?)?)
}

async fn a_login_without_headers_works(site: &Site) -> Result<()> {
    let token = site.token(USER).await?;
    let mut kafka = connect(site).await?;
    choose(&mut kafka, 0, SHA_512).await?;
    let challenge = send_without_header(&mut kafka, first_message(USER)).await?;
    let (last, expected) = prove(SHA_512, USER, &token, &challenge)?;
    ensure!(send_without_header(&mut kafka, last).await? == expected);
    ensure!(read(&mut kafka).await? == KafkaError::None);
    Ok(())
}

async fn no_request_passes_between_the_two_messages(site: &Site) -> Result<()> {
    let mut kafka = connect(site).await?;
    begin(&mut kafka, SHA_256, USER).await?;
    kafka.send(12, &fetch_request(TOPIC, 0)).await?;
    kafka.closed().await
}

async fn every_bad_login_gets_one_text_and_is_counted(site: &Site) -> Result<()> {
    let token = site.token(USER).await?;
    let connection = site.with_token(1, &token).await?;
    let browser_token = connection.call(v1::LoginRequest {}).await?.secret;
    let before = metrics::sum(&site.secured.cluster, FAILURES, &[r#"mechanism="token""#]).await?;

    let mut errors = vec![
        rejected_login(site, USER, "wrong").await?,
        rejected_login(site, USER, &browser_token).await?,
        rejected_login(site, "admin", &token).await?,
        rejected_login(site, "unknown", &token).await?,
        rejected_login(site, &token, USER).await?,
    ];
    for first in ["p=tls-unique,,n=clerk,r=a", "n,a=admin,n=clerk,r=a", "n,,n=cl=2erk,r=a"] {
        let mut kafka = connect(site).await?;
        choose(&mut kafka, 1, SHA_256).await?;
        errors.push(rejected(kafka, first).await?);
    }

    let mut original = connect(site).await?;
    let challenge = begin(&mut original, SHA_256, USER).await?;
    let (last, _) = prove(SHA_256, USER, &token, &challenge)?;
    let mut replaying = connect(site).await?;
    begin(&mut replaying, SHA_256, USER).await?;
    errors.push(rejected(replaying, &last).await?);
    errors.push(rejected(original, &last.replace("r=client", "r=changed")).await?);

    ensure!(errors.iter().all(|text| *text == errors[0]), "{errors:?}");
    let counted =
        metrics::sum(&site.secured.cluster, FAILURES, &[r#"mechanism="token""#]).await? - before;
    ensure!(counted == errors.len() as f64, "{counted}");
    ensure!(!site.secured.cluster.nodes()[0].log().contains(&token), "the token is in the log");
    Ok(())
}
