//! SASL OAUTHBEARER and later logins on the Kafka port. `tests/kafka` covers real clients.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use quipu_proto::v1::ProduceRequest;
use quipu_runtime::free_ports;
use quipu_testkit::KafkaConnection;
use serde_json::json;

use super::{Site, trusted};
use crate::kafka::requests::append;
use crate::security::access::kafka::connect;
use crate::security::access::streams::LIFETIMES;
use crate::security::connection::{EXPIRED, refused};
use crate::security::issuer::{Behaviour, KEYS_PATH};
use crate::security::secured::best_of_three;
use crate::security::{requests, role, user};

async fn log_in(kafka: &mut KafkaConnection, jwt: &str) -> Result<SaslAuthenticateResponse> {
    let chosen = kafka.call(1, SaslHandshakeRequest { mechanism: "OAUTHBEARER".into() }).await?;
    ensure!(chosen.error_code == KafkaError::None, "{chosen:?}");
    let auth_bytes = format!("n,,\x01auth=Bearer {jwt}\x01\x01").into();
    kafka.call(2, SaslAuthenticateRequest { auth_bytes }).await
}

/// Opens a connection, and logs in once with each JWT. Returns the last session's lifetime.
async fn session(site: &Site, jwts: &[&str]) -> Result<(KafkaConnection, i64)> {
    let (mut kafka, mut lifetime_ms) = (connect(site).await?, 0);
    for jwt in jwts {
        let response = log_in(&mut kafka, jwt).await?;
        ensure!(response.error_code == KafkaError::None, "{response:?}");
        lifetime_ms = response.session_lifetime_ms;
    }
    Ok((kafka, lifetime_ms))
}

pub(super) async fn a_kafka_client_logs_in_again_before_its_session_ends(
    site: &Site,
) -> Result<()> {
    site.topic("tolls").await?;
    let (issuer, _) = trusted(site, "roads").await?;
    site.change(role("booth", &["publish:tolls"], &[])).await?;
    site.change(user("roads/ana", &["booth"])).await?;
    for seconds in LIFETIMES {
        let lifetime = Duration::from_secs(seconds);
        let short = issuer.jwt_lasting("ana", lifetime);
        let (Ok((expiring, left_ms)), Ok((mut renewed, renewed_ms))) = (
            session(site, &[&short]).await,
            session(site, &[&short, &issuer.jwt(json!({}))]).await,
        ) else {
            continue;
        };
        ensure!((1..=lifetime.as_millis() + 1).contains(&left_ms.try_into()?), "{left_ms} ms");
        ensure!((3_000_000..=3_630_000).contains(&renewed_ms), "{renewed_ms} ms");
        expiring.closed().await?;
        ensure!(append(&mut renewed, "tolls", requests::batch().into()).await? == 1);

        // An expired JWT does not give a session without an end (KAFKA-13848).
        let expired = issuer.jwt(json!({"exp": 1}));
        let response = log_in(&mut renewed, &expired).await?;
        ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
        ensure!(response.error_message.is_some_and(|text| text.contains("has expired")));
        return renewed.is_refused().await;
    }
    bail!("no login succeeded")
}

pub(super) async fn a_kafka_login_is_renewed_only_by_its_user_and_mechanism(
    site: &Site,
) -> Result<()> {
    let (issuer, _) = trusted(site, "rails").await?;
    let ana = issuer.jwt(json!({}));
    for wrong in [issuer.jwt(json!({"sub": "zoe"})), issuer.jwt(json!({"aud": "x"})), "\x01".into()]
    {
        let (mut kafka, _) = session(site, &[&ana]).await?;
        let response = log_in(&mut kafka, &wrong).await?;
        ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
        kafka.is_refused().await?;
    }
    for (version, mechanism) in [(1, "PLAIN"), (0, "OAUTHBEARER"), (1, "GSSAPI")] {
        let (mut kafka, _) = session(site, &[&ana]).await?;
        let request = SaslHandshakeRequest { mechanism: mechanism.into() };
        let response = kafka.call(version, request).await?;
        ensure!(response.error_code == KafkaError::IllegalSaslState, "{response:?}");
        kafka.is_refused().await?;
    }
    Ok(())
}

/// The JWT is valid when it arrives, and expires while the node fetches its key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for a slow issuer"]
async fn a_jwt_that_expires_during_its_check_is_rejected_on_both_ports() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let site = Site::start(1, &["tls.client=accept", "auth.client=require", &kafka]).await?;
    best_of_three(async |round| {
        let (issuer, port) = trusted(&site, &format!("slow{round}")).await?;
        let (mut kafka, fetches) = (connect(&site).await?, issuer.requests(KEYS_PATH));
        issuer.behave(Behaviour::Slow);
        issuer.rotate("second");
        let jwt = issuer.jwt_lasting("ana", Duration::from_secs(1));
        let caller = port.with_token(&jwt);
        let (stream, response) = tokio::join!(
            Box::pin(caller.open::<ProduceRequest>()),
            Box::pin(log_in(&mut kafka, &jwt))
        );
        ensure!(issuer.requests(KEYS_PATH) > fetches, "the node did not fetch the new key");
        refused(stream, EXPIRED)?;
        let response = response?;
        ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
        ensure!(response.error_message.is_some_and(|text| text.contains("has expired")));
        kafka.is_refused().await
    })
    .await?;
    site.end();
    Ok(())
}
