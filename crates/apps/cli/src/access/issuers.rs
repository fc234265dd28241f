//! `quipu issuer` and `quipu user-group`.

use std::io::Read;
use std::path::PathBuf;

use anyhow::Context;
use quipu_client::{AccessChange, Issuer, UserGroup};

use super::{change, with_admin, yes};
use crate::args::{Deletion, Global, IssuerArgs, IssuerVerb, Roles, UserGroupVerb};
use crate::confirm::confirm;
use crate::exit::{CONFLICT, Failure};
use crate::output::{self, list};

/// Far above the cluster's limit, whose error names that limit.
const FILE_BYTES_MAX: u64 = 512 << 10;
const FETCHING: &str = "each node now fetches its keys; run `quipu doctor` to check that";

/// Runs `quipu issuer`.
pub fn issuer(global: &Global, verb: IssuerVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        IssuerVerb::Set(args) => {
            let resets = args.reset_omitted;
            let mut issuer = Box::new(of_args(*args)?);
            let (known, _) = admin.list_issuers().await?;
            issuer.is_suspended = known.iter().any(|it| it.name == issuer.name && it.is_suspended);
            if !resets && let Some(old) = known.iter().find(|it| it.name == issuer.name) {
                check_omitted(old, &issuer)?;
            }

            let name = issuer.name.clone();
            let is_fetched = issuer.keys.is_empty() && !known.contains(&issuer);
            let done = if issuer.is_suspended {
                format!("issuer {name} is set, and stays suspended until `quipu issuer resume`")
            } else {
                format!("issuer {name} is set; its JWTs log in as {name}/NAME")
            };

            change(admin, AccessChange::SetIssuer(issuer), &done).await?;
            if is_fetched {
                output::note(FETCHING);
            }
            Ok(())
        }
        IssuerVerb::List => {
            let header =
                ["issuer", "iss", "audiences", "keys", "name claim", "may grant", "suspended"];
            list(global, &admin.list_issuers().await?.0, &header, |it| {
                let keys = match (it.keys_url.as_str(), it.keys.is_empty()) {
                    ("", true) => "by discovery",
                    ("", false) => "inline",
                    (url, _) => url,
                };
                let audiences = it.audiences.join(" ");
                let claim = if it.name_claim.is_empty() { "sub" } else { &it.name_claim };
                let grants = yes(it.may_grant);
                let suspended = yes(it.is_suspended);
                let cells = [&it.name, &it.iss, &audiences, keys, claim, &grants, &suspended];
                cells.map(str::to_owned).to_vec()
            })
        }
        IssuerVerb::Suspend { name } => {
            let done = format!("issuer {name} is suspended; its users and user groups are kept");
            change(admin, AccessChange::SuspendIssuer(name), &done).await
        }
        IssuerVerb::Resume { name } => {
            let done = format!("issuer {name} accepts JWTs");
            change(admin, AccessChange::ResumeIssuer(name), &done).await
        }
        IssuerVerb::Refresh { name } => {
            let (known, _) = admin.list_issuers().await?;
            if known.iter().any(|it| it.name == name && !it.keys.is_empty()) {
                return Err(Failure::usage(format!(
                    "the keys of issuer {name} are stored in the cluster: replace them with \
                     `quipu issuer set --keys`"
                )));
            }
            change(admin, AccessChange::RefreshIssuer(name), FETCHING).await
        }
        IssuerVerb::Delete(Deletion { name, yes }) => {
            confirm(
                &name,
                yes,
                "rejects the issuer's JWTs, and deletes its users and user groups",
            )?;
            let done = format!("issuer {name} is deleted, with its users and user groups");
            change(admin, AccessChange::DeleteIssuer(name), &done).await
        }
    })
}

/// Runs `quipu user-group`.
pub fn user_group(global: &Global, verb: UserGroupVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        UserGroupVerb::Set { name, roles: Roles { role: roles } } => {
            let done = if roles.is_empty() {
                format!("user group {name} has no role")
            } else {
                format!("user group {name} has the roles {}", roles.join(", "))
            };
            change(admin, AccessChange::SetGroup(UserGroup { name, roles }), &done).await
        }
        UserGroupVerb::List => {
            list(global, &admin.list_issuers().await?.1, &["user group", "roles"], |group| {
                vec![group.name.clone(), group.roles.join(" ")]
            })
        }
        UserGroupVerb::Delete(Deletion { name, yes }) => {
            confirm(&name, yes, "removes the user group's roles from its members")?;
            let done = format!("user group {name} is deleted");
            change(admin, AccessChange::DeleteGroup(name), &done).await
        }
    })
}

/// An omitted `--name-claim` would rename every principal, so that disabled users are admitted again.
/// Other omissions remove deny rules of groups, or limits of scopes.
fn check_omitted(old: &Issuer, new: &Issuer) -> anyhow::Result<()> {
    let flags = |it: &Issuer| {
        [
            ("--keys-url", it.keys_url.clone()),
            ("--keys", if it.keys.is_empty() { "" } else { "FILE" }.to_owned()),
            ("--keys-ca", if it.ca.is_empty() { "" } else { "FILE" }.to_owned()),
            ("--keys-token-file", it.keys_token_file.clone()),
            ("--algorithm", it.algorithms.join(" --algorithm ")),
            ("--name-claim", it.name_claim.clone()),
            ("--groups-claim", it.groups_claim.clone()),
            ("--tenant-claim", it.tenant_claim.clone()),
            ("--scope-claim", it.scope_claim.clone()),
            ("--require-claim", it.required_claims.join(" --require-claim ")),
            ("--console-client", it.console_client.clone()),
        ]
    };

    let pairs = flags(old).into_iter().zip(flags(new));
    let pairs = pairs.filter(|((_, old), (_, new))| !old.is_empty() && new.is_empty());
    let mut omitted: Vec<String> = pairs.map(|((flag, old), _)| format!("{flag} {old}")).collect();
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

fn of_args(args: IssuerArgs) -> anyhow::Result<Issuer> {
    Ok(Issuer {
        name: args.name,
        iss: args.iss,
        audiences: args.audience,
        keys_url: args.keys_url.unwrap_or_default(),
        keys: read(args.keys).context("--keys")?,
        ca: read(args.keys_ca).context("--keys-ca")?,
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
fn read(path: Option<PathBuf>) -> anyhow::Result<String> {
    let Some(path) = path else { return Ok(String::new()) };
    let mut text = String::new();
    std::fs::File::open(&path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text))
        .with_context(|| format!("read {}", path.display()))?;
    anyhow::ensure!(!text.is_empty(), "{} is empty", path.display());
    Ok(text)
}
