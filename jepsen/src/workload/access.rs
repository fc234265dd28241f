//! The rights of the workload in a run with TLS.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{AccessChange, Client, Role, Security, User};
use quipu_testkit::until;

use super::member::GROUP;
use super::place::{EVENTS, TOPICS};
use crate::cluster::{Cluster, LOAD_USER};

/// Timeout for every node to apply a new role.
const GRANT_WAIT: Duration = Duration::from_secs(60);

/// Gives the workload's user the rights that it needs, and checks that the cluster enforces them.
/// Otherwise a run could be valid although TLS or logins are off.
pub(crate) async fn grant(cluster: &Cluster) -> Result<()> {
    let on_topics = TOPICS.iter().flat_map(|topic| {
        ["publish", "subscribe", "delete"].map(|action| format!("{action}:{}", topic.name))
    });
    let allow = on_topics.chain([format!("join:{GROUP}"), "inspect".to_owned()]).collect();
    let name = LOAD_USER.to_owned();
    let role = Role { name: name.clone(), allow, ..Role::default() };
    let user = User { roles: vec![name.clone()], name, ..User::default() };
    let changes = vec![AccessChange::SetRole(role), AccessChange::SetUser(user)];
    cluster.operator().connect().await?.admin().change_access(changes).await?;
    let load = cluster.load_user();
    for address in cluster.addresses().into_values() {
        let list_topics = |scheme: &str, security: Security| {
            let builder = Client::builder(&format!("{scheme}://{address}")).security(security);
            async move { builder.connect().await?.admin().list_topics().await }
        };
        until("the workload's role to apply", GRANT_WAIT, || async {
            let topics = list_topics("quipus", load.security()).await?;
            ensure!(topics.iter().any(|topic| topic.name == EVENTS.name), "it sees no topic");
            Ok(())
        })
        .await?;
        let anonymous = Security { ca: load.security().ca, ..Security::default() };
        let refused = list_topics("quipus", anonymous).await.err();
        let refused = refused.with_context(|| format!("{address} does not require a login"))?;
        ensure!(refused.is_denied(), "{address}, without a login: {refused}");
        let plain = list_topics("quipu", Security::default()).await;
        ensure!(plain.is_err(), "{address} does not require TLS");
    }
    Ok(())
}
