//! Logins with the JWTs of a test issuer.

mod claims;
mod console;
mod forged;
mod issuers;
mod keys;
mod oauthbearer;
mod renewal;
mod tenants;

use anyhow::Result;
use quipu_proto::v1;
use quipu_proto::v1::access_change::Change;
use quipu_runtime::free_ports;
use serde_json::json;

use self::claims::*;
use self::forged::*;
use self::keys::*;
use self::oauthbearer::*;
use super::Site;
use super::connection::{Connection, Reply};
use super::requests::WHO_AM_I;
use crate::security::issuer::Issuer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwts_log_in_only_as_their_issuer_has_signed_them() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let site = Site::start(1, &["tls.client=accept", "auth.client=require", &kafka]).await?;
    cases! {
        site;
        each_algorithm_works_with_its_key_and_no_other
        every_invalid_jwt_gets_the_same_text
        a_jwt_is_accepted_until_30_s_after_its_expiry
        a_large_jwt_passes_up_to_the_limit_of_the_headers
        the_subject_admin_and_the_scope_govern_grant_nothing
        scopes_grant_only_if_their_issuer_may_grant
        groups_give_roles_and_tenants_select_topics
        a_browser_token_ends_with_its_parent
        a_new_key_is_fetched_and_a_withdrawn_key_is_rejected
        a_key_that_was_replaced_under_its_id_is_fetched
        hundreds_of_unknown_key_ids_cause_one_fetch
        keys_are_never_fetched_without_tls
        an_issuer_that_misbehaves_keeps_its_old_keys
        a_kafka_client_logs_in_again_before_its_session_ends
        a_kafka_login_is_renewed_only_by_its_user_and_mechanism
    }
    site.end();
    Ok(())
}

async fn change(admin: &Connection, change: Change) -> Reply<()> {
    let changes = vec![v1::AccessChange { change: Some(change) }];
    admin.call(v1::ChangeAccessRequest { changes, validate_only: false }).await.map(drop)
}

/// Makes the cluster accept an issuer's JWTs. Returns a connection to node 1 without a login, once
/// that node has the keys.
async fn trust(site: &Site, issuer: &Issuer, settings: v1::Issuer) -> Result<Connection> {
    change(&site.as_admin(1).await?, Change::SetIssuer(settings.into())).await?;
    let port = site.connect(1, site.secured.anonymous()).await?;
    port.with_token(&issuer.jwt(json!({}))).call(WHO_AM_I).await?;
    Ok(port)
}

/// Starts an issuer, and passes it to [`trust`] with its default settings.
pub(super) async fn trusted(site: &Site, name: &str) -> Result<(Issuer, Connection)> {
    let issuer = Box::pin(Issuer::start(&site.secured)).await?;
    let port = Box::pin(trust(site, &issuer, issuer.settings(name))).await?;
    Ok((issuer, port))
}

async fn principal(port: &Connection, jwt: &str) -> Reply<String> {
    Ok(port.with_token(jwt).call(WHO_AM_I).await?.principal)
}
