//! JWTs whose signature, header or claims are not acceptable.

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use quipu_proto::v1;
use serde_json::{Value, json};

use super::{Site, principal, trust, trusted};
use crate::security::connection::{EXPIRED, UNAUTHENTICATED, refused};
use crate::security::issuer::{Issuer, Key, changed, encode, now};

fn unsigned(header: &Value, claims: &Value) -> String {
    format!("{}.{}", encode(header.to_string()), encode(claims.to_string()))
}

fn with_hmac(id: &str, secret: &[u8], claims: &Value) -> String {
    let message = unsigned(&json!({"alg": "HS256", "kid": id}), claims);
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());
    format!("{message}.{}", encode(tag))
}

pub(super) async fn each_algorithm_works_with_its_key_and_no_other(site: &Site) -> Result<()> {
    let issuer = Issuer::start(&site.secured).await?;
    let rsa = Key::generate("rsa", "RS256");
    let mut misused = rsa.clone();
    misused.algorithm = "PS256";
    let mut pss = misused.clone();
    pss.id = "pss".to_owned();
    let keys = [rsa, pss, Key::generate("p256", "ES256"), Key::generate("ed", "EdDSA")];
    keys.iter().for_each(|key| issuer.publish(key.public()));
    let shared = [7; 32];
    issuer.publish(json!({"kty": "oct", "kid": "oct", "alg": "HS256", "k": encode(shared)}));
    let port = trust(site, &issuer, issuer.settings("algorithms")).await?;

    let claims = issuer.claims(json!({}));
    let mut forged = vec![
        ("an oct key", with_hmac("oct", &shared, &claims)),
        ("another algorithm than the key's", misused.sign(&claims)),
    ];
    for key in &keys {
        let valid = key.sign(&claims);
        ensure!(principal(&port, &valid).await.context(key.algorithm)? == "algorithms/ana");
        for name in ["none", "None"] {
            let header = changed(key.header(), json!({"alg": name}));
            forged.push(("alg none", format!("{}.", unsigned(&header, &claims))));
        }
        forged.push(("HS256, public key", with_hmac(&key.id, key.public_bytes(), &claims)));
        let signature = valid.rsplit('.').next().context("no signature")?;
        let other = unsigned(&key.header(), &issuer.claims(json!({"sub": "zoe"})));
        forged.push(("the signature of other claims", format!("{other}.{signature}")));
        forged.push(("no signature", format!("{other}.")));
    }
    for (case, jwt) in forged {
        refused(principal(&port, &jwt).await, UNAUTHENTICATED).context(case)?;
    }
    Ok(())
}

pub(super) async fn every_invalid_jwt_gets_the_same_text(site: &Site) -> Result<()> {
    let issuer = Issuer::start(&site.secured).await?;
    let settings = v1::Issuer { tenant_claim: "tenant".into(), ..issuer.settings("strict") };
    let port = trust(site, &issuer, settings).await?;
    // Both keys have the same id. The cluster trusts `other` too, but has never heard of `attacker`.
    let ((other, _), attacker) =
        (trusted(site, "other").await?, Issuer::start(&site.secured).await?);
    let (key, claims) = (issuer.key(), issuer.claims(json!({})));
    let (header, text) = (key.header().to_string(), claims.to_string());
    let with_header = |key: &Key, changes: Value| {
        key.sign_texts(&changed(key.header(), changes).to_string(), &text)
    };
    let offered = format!("{}/keys", attacker.url);

    let expected = refused(principal(&port, "wrong").await, UNAUTHENTICATED)?;
    for (case, jwt) in [
        ("nbf ahead", issuer.jwt(json!({"nbf": now() + 1_800.0}))),
        ("no exp", issuer.jwt(json!({"exp": null}))),
        ("exp as a text", issuer.jwt(json!({"exp": "99999999999"}))),
        ("no aud", issuer.jwt(json!({"aud": null}))),
        ("another aud", issuer.jwt(json!({"aud": ["mail", "quipu2"]}))),
        ("iss with a slash", issuer.jwt(json!({"iss": format!("{}/", issuer.url)}))),
        ("the key of another issuer", other.key().sign(&claims)),
        ("an unknown issuer", attacker.jwt(json!({}))),
        ("crit", with_header(&key, json!({"crit": ["b64"], "b64": true}))),
        ("a claim twice", key.sign_texts(&header, &text.replacen('{', r#"{"sub":"zoe","#, 1))),
        ("jku", with_header(&attacker.key(), json!({"jku": offered}))),
        ("x5u", with_header(&attacker.key(), json!({"x5u": offered}))),
        ("jwk", with_header(&attacker.key(), json!({"jwk": attacker.key().public()}))),
        ("no sub", issuer.jwt(json!({"sub": null}))),
        ("a newline in sub", issuer.jwt(json!({"sub": "ana\nadmin"}))),
        ("a slash in sub", issuer.jwt(json!({"sub": "node/1"}))),
        ("a star in sub", issuer.jwt(json!({"sub": "a*"}))),
        ("the tenant *", issuer.jwt(json!({"tenant": "*"}))),
        ("the tenant a.b", issuer.jwt(json!({"tenant": "a.b"}))),
        ("claims that are no object", key.sign_texts(&header, "[]")),
        ("three empty parts", "..".to_owned()),
    ] {
        let refusal = refused(principal(&port, &jwt).await, UNAUTHENTICATED).context(case)?;
        ensure!(refusal == expected, "{case}: {refusal:?} differs from {expected:?}");
        let is_logged = jwt.len() > 2 && site.secured.cluster.nodes()[0].log().contains(&jwt);
        ensure!(!is_logged, "{case}: the JWT is in the log");
    }
    ensure!(attacker.requests("/") == 0, "the node followed a URL in a JWT");
    let valid = json!({"nbf": now() + 20.0, "aud": ["mail", "quipu"], "tenant": "a"});
    ensure!(principal(&port, &issuer.jwt(valid)).await? == "strict/ana");
    Ok(())
}

pub(super) async fn a_jwt_is_accepted_until_30_s_after_its_expiry(site: &Site) -> Result<()> {
    let (issuer, port) = trusted(site, "late").await?;
    principal(&port, &issuer.jwt(json!({"exp": now() - 1.0}))).await?;
    let expired = issuer.claims(json!({"exp": now() - 31.0}));
    let refusal = refused(principal(&port, &issuer.key().sign(&expired)).await, EXPIRED)?;
    ensure!(refusal.error.fields.get("reason").is_some_and(|it| it == "expired"), "{refusal:?}");
    // Only the holder of a valid signature learns more than that the login failed.
    let forged = Key::generate("first", "ES256").sign(&expired);
    refused(principal(&port, &forged).await, UNAUTHENTICATED).map(drop)
}

pub(super) async fn a_large_jwt_passes_up_to_the_limit_of_the_headers(site: &Site) -> Result<()> {
    let (issuer, port) = trusted(site, "large").await?;
    let padded = |kib: usize| issuer.jwt(json!({"picture": "x".repeat((kib << 10) / 4 * 3)}));
    ensure!(principal(&port, &padded(14)).await? == "large/ana");
    let refusal = principal(&port, &padded(17)).await.err().context("the call was served")?;
    ensure!(refusal.error.code.is_empty(), "the JWT was examined: {refusal:?}");
    ensure!(refusal.status != tonic::Code::DeadlineExceeded, "{refusal:?}");
    Ok(())
}
