//! `quipu quota`: limits on the traffic and the connections of users and tenants.

use quipu_access::{Limit, QuotaTarget};
use quipu_client::{AccessChange, Admin, Enforcement, Quota};
use quipu_insight::access::limits_of;

use crate::args::{Global, QuotaTargetArgs, QuotaVerb};
use crate::exit::Failure;
use crate::{connect, output};

/// The number of connections that one client may open to a node.
const CLIENT_CONNECTIONS: u64 = 3;

/// Runs the subcommand.
pub fn run(global: &Global, verb: QuotaVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let admin = connect::client(global).await?.admin();
        match verb {
            QuotaVerb::Set { target, limits } => {
                let quota = Quota {
                    target: target_of(target)?,
                    publish_bytes_per_second: limits.publish,
                    fetch_bytes_per_second: limits.fetch,
                    requests_per_second: limits.requests,
                    connections: limits.connections,
                };

                let before = admin.list_quotas().await?;
                admin.change_access(vec![AccessChange::SetQuota(quota.clone())]).await?;
                show(global, std::slice::from_ref(&quota))?;
                note_effects(&admin, &quota, before.iter().find(|it| it.target == quota.target))
                    .await;
                Ok(())
            }
            QuotaVerb::List => show(global, &admin.list_quotas().await?),
            QuotaVerb::Delete(target) => {
                let target = target_of(target)?;
                admin.change_access(vec![AccessChange::DeleteQuota(target.clone())]).await?;
                output::note(&format!("quota {target} is deleted"));
                Ok(())
            }
        }
    })
}

/// The target in the form that the cluster uses.
pub(crate) fn target_of(target: QuotaTargetArgs) -> anyhow::Result<String> {
    let text = match (target.user, target.tenant, target.default) {
        (Some(user), None, false) => format!("user:{user}"),
        (None, Some(tenant), false) => format!("tenant:{tenant}"),
        (None, None, true) => QuotaTarget::Default.to_string(),
        _ => return Err(Failure::usage("a quota needs exactly one of user, tenant and default")),
    };
    text.parse::<QuotaTarget>().map_err(|invalid| Failure::usage(invalid.to_string()))?;
    Ok(text)
}

fn show(global: &Global, quotas: &[Quota]) -> anyhow::Result<()> {
    let header = ["quota", "publish", "fetch", "requests", "connections"];
    output::list(global, quotas, &header, |quota| {
        let mut limits = limits_of(quota);
        let cells = Limit::ALL.map(|it| limits.remove(it.name()).unwrap_or_else(|| "-".to_owned()));
        [quota.target.clone()].into_iter().chain(cells).collect()
    })
}

/// Points out the effects of a new quota that its author may not expect. The quota is already set,
/// so a failed lookup only omits its note.
async fn note_effects(admin: &Admin, quota: &Quota, before: Option<&Quota>) {
    let limits = limits_of(quota);
    for (name, value) in before.map(limits_of).unwrap_or_default() {
        if !limits.contains_key(&name) {
            output::note(&format!("note: the earlier limit --{name} {value} is removed"));
        }
    }

    if quota.connections.is_some_and(|count| count < CLIENT_CONNECTIONS) {
        output::note(&format!("note: one client needs up to {CLIENT_CONNECTIONS} connections"));
    }
    if let Some(user) = quota.target.strip_prefix("user:")
        && !user.contains('/')
        && let Ok(access) = admin.list_access().await
        && access.users.iter().all(|it| it.name != user)
    {
        output::note(&format!("note: there is no user {user}; that of a JWT is ISSUER/{user}"));
    }

    let Ok(caller) = admin.who_am_i().await else { return };
    match caller.enforcement {
        Enforcement::Off => {
            output::note("note: quotas are not enforced, because auth.client is off")
        }
        Enforcement::Accept => output::note("note: clients without credentials have no quota"),
        Enforcement::Require => {}
    }
}
