//! `quipu issuer` and `quipu user-group`.

use std::io::Read;
use std::path::PathBuf;

use anyhow::Context;
use quipu_client::{AccessChange, Issuer, UserGroup};

use super::{apply_change, unmatchable, with_admin, yes_or_blank};
use crate::args::{Deletion, Global, IssuerArgs, IssuerVerb, Roles, UserGroupVerb};
use crate::confirm::confirm;
use crate::exit::{CONFLICT, Failure};
use crate::output::{self, list};

/// Maximum number of bytes that are read from a file of keys or certificates. The cluster's limit
/// is far lower, so it rejects a file that was cut off here, with an error that names its limit.
const FILE_BYTES_MAX: u64 = 512 << 10;
const FETCHING: &str = "each node now fetches its keys; run `quipu doctor` to check that";

/// Runs `quipu issuer`.
pub fn issuer(global: &Global, verb: IssuerVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        IssuerVerb::Set(args) => {
            let resets_omitted = args.reset_omitted;
            let mut issuer = Box::new(issuer_from_args(*args)?);
            let issuers = admin.list_issuers().await?.issuers;
            issuer.is_suspended =
                issuers.iter().any(|it| it.name == issuer.name && it.is_suspended);
            if !resets_omitted && let Some(old) = issuers.iter().find(|it| it.name == issuer.name) {
                check_omitted(old, &issuer)?;
            }

            let name = issuer.name.clone();
            let fetches_keys = issuer.keys.is_empty() && !issuers.contains(&issuer);
            let message = if issuer.is_suspended {
                format!("issuer {name} is set, and stays suspended until `quipu issuer resume`")
            } else {
                format!("issuer {name} is set; its JWTs log in as {name}/NAME")
            };

            apply_change(admin, AccessChange::SetIssuer(issuer), &message).await?;
            if fetches_keys {
                output::note(FETCHING);
            }
            Ok(())
        }
        IssuerVerb::List => {
            let header =
                ["issuer", "iss", "audiences", "keys", "name claim", "may grant", "suspended"];
            let issuers = admin.list_issuers().await?.issuers;
            list(global, &issuers, &header, |issuer| {
                let keys = match (issuer.keys_url.as_str(), issuer.keys.is_empty()) {
                    ("", true) => "by discovery",
                    ("", false) => "inline",
                    (url, _) => url,
                };
                let audiences = issuer.audiences.join(" ");
                let claim = if issuer.name_claim.is_empty() { "sub" } else { &issuer.name_claim };
                let grants = yes_or_blank(issuer.may_grant);
                let suspended = yes_or_blank(issuer.is_suspended);
                let cells =
                    [&issuer.name, &issuer.iss, &audiences, keys, claim, &grants, &suspended];
                cells.map(str::to_owned).to_vec()
            })
        }
        IssuerVerb::Suspend { name } => {
            let message = format!("issuer {name} is suspended; its users and user groups are kept");
            apply_change(admin, AccessChange::SuspendIssuer(name), &message).await
        }
        IssuerVerb::Resume { name } => {
            let message = format!("issuer {name} accepts JWTs");
            apply_change(admin, AccessChange::ResumeIssuer(name), &message).await
        }
        IssuerVerb::Refresh { name } => {
            let issuers = admin.list_issuers().await?.issuers;
            if issuers.iter().any(|it| it.name == name && !it.keys.is_empty()) {
                return Err(Failure::usage(format!(
                    "the keys of issuer {name} are stored in the cluster: replace them with \
                     `quipu issuer set --keys`"
                )));
            }
            apply_change(admin, AccessChange::RefreshIssuer(name), FETCHING).await
        }
        IssuerVerb::Delete(Deletion { name, yes }) => {
            confirm(
                &name,
                yes,
                "rejects the issuer's JWTs, and deletes its users and user groups",
            )?;
            let message = format!("issuer {name} is deleted, with its users and user groups");
            apply_change(admin, AccessChange::DeleteIssuer(name), &message).await
        }
    })
}

/// Runs `quipu user-group`.
pub fn user_group(global: &Global, verb: UserGroupVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        UserGroupVerb::Set { name, roles: Roles { role: roles } } => {
            let message = if roles.is_empty() {
                format!("user group {name} has no role")
            } else {
                format!("user group {name} has the roles {}", roles.join(", "))
            };
            let group = UserGroup { name: name.clone(), roles: roles.clone() };
            apply_change(admin, AccessChange::SetGroup(group), &message).await?;
            unmatchable::check_holder(admin, &name, &roles).await;
            Ok(())
        }
        UserGroupVerb::List => {
            let groups = admin.list_issuers().await?.groups;
            list(global, &groups, &["user group", "roles"], |group| {
                vec![group.name.clone(), group.roles.join(" ")]
            })
        }
        UserGroupVerb::Delete(Deletion { name, yes }) => {
            confirm(&name, yes, "removes the user group's roles from its members")?;
            let message = format!("user group {name} is deleted");
            apply_change(admin, AccessChange::DeleteGroup(name), &message).await
        }
    })
}

/// Fails if `new` omits a setting that `old` has.
///
/// An omitted `--name-claim` would rename every principal, so that disabled users are admitted again.
/// Other omissions remove deny rules of groups, or limits of scopes.
fn check_omitted(old: &Issuer, new: &Issuer) -> anyhow::Result<()> {
    let flags = |issuer: &Issuer| {
        [
            ("--keys-url", issuer.keys_url.clone()),
            ("--keys", if issuer.keys.is_empty() { "" } else { "FILE" }.to_owned()),
            ("--keys-ca", if issuer.ca.is_empty() { "" } else { "FILE" }.to_owned()),
            ("--keys-token-file", issuer.keys_token_file.clone()),
            ("--algorithm", issuer.algorithms.join(" --algorithm ")),
            ("--name-claim", issuer.name_claim.clone()),
            ("--groups-claim", issuer.groups_claim.clone()),
            ("--tenant-claim", issuer.tenant_claim.clone()),
            ("--scope-claim", issuer.scope_claim.clone()),
            ("--require-claim", issuer.required_claims.join(" --require-claim ")),
            ("--console-client", issuer.console_client.clone()),
        ]
    };

    let mut omitted = Vec::new();
    for ((flag, old_value), (_, new_value)) in flags(old).into_iter().zip(flags(new)) {
        if !old_value.is_empty() && new_value.is_empty() {
            omitted.push(format!("{flag} {old_value}"));
        }
    }
    if old.may_grant && !new.may_grant {
        omitted.push("--may-grant".to_owned());
    }

    if omitted.is_empty() {
        return Ok(());
    }
    let text = format!(
        "issuer {} has settings that this command omits: {}; repeat them, or add --reset-omitted",
        old.name,
        omitted.join(" ")
    );
    Err(Failure::with_code(CONFLICT, text))
}

fn issuer_from_args(args: IssuerArgs) -> anyhow::Result<Issuer> {
    Ok(Issuer {
        name: args.name,
        iss: args.iss,
        audiences: args.audience,
        keys_url: args.keys_url.unwrap_or_default(),
        keys: read_file(args.keys).context("--keys")?,
        ca: read_file(args.keys_ca).context("--keys-ca")?,
        keys_token_file: args.keys_token_file.unwrap_or_default(),
        algorithms: args.algorithm,
        name_claim: args.name_claim.unwrap_or_default(),
        groups_claim: args.groups_claim.unwrap_or_default(),
        tenant_claim: args.tenant_claim.unwrap_or_default(),
        scope_claim: args.scope_claim.unwrap_or_default(),
        may_grant: args.may_grant,
        required_claims: args.require_claim,
        console_client: args.console_client.unwrap_or_default(),
        is_suspended: false,
    })
}

/// An empty file is an error, because an empty field selects the default.
fn read_file(path: Option<PathBuf>) -> anyhow::Result<String> {
    let Some(path) = path else { return Ok(String::new()) };
    let mut text = String::new();
    std::fs::File::open(&path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text))
        .with_context(|| format!("read {}", path.display()))?;
    anyhow::ensure!(!text.is_empty(), "{} is empty", path.display());
    Ok(text)
}
