//! `quipu.v1.Access`.

use std::sync::Arc;
use std::time::Duration;

use quipu_access::{
    BUILT_IN_ROLES, Change, Claims, InvalidAccess, Issuer, Principal, Role, Rule, TokenId,
    TokenRecord,
};
use quipu_broker::caller::{AccessChangeError, NewToken};
use quipu_proto::v1;
use quipu_proto::v1::access_change::Change as Wire;

use super::call::service;
use super::context::{Context, Shared};
use super::error_map;
use super::refusal::Refusal;

/// The service.
#[derive(Debug)]
pub(super) struct AccessService(pub(super) Shared);

service! {
    impl v1::access_server::Access for AccessService {
        who_am_i(WhoAmIRequest) -> WhoAmIResponse = who_am_i;
        login(LoginRequest) -> LoginResponse = login;
        list_access(ListAccessRequest) -> ListAccessResponse = list_access;
        list_quotas(ListQuotasRequest) -> ListQuotasResponse = super::quotas::list;
        change_access(ChangeAccessRequest) -> ChangeAccessResponse = change_access;
        create_token(CreateTokenRequest) -> CreateTokenResponse = create_token;
        list_tokens(ListTokensRequest) -> ListTokensResponse = list_tokens;
        revoke_token(RevokeTokenRequest) -> RevokeTokenResponse = revoke_token;
        test_access(TestAccessRequest) -> TestAccessResponse = test_access;
        list_denials(ListDenialsRequest) -> ListDenialsResponse = list_denials;
        describe_audit(DescribeAuditRequest) -> DescribeAuditResponse = describe_audit;
    }
}

async fn who_am_i(context: Context, _: v1::WhoAmIRequest) -> Result<v1::WhoAmIResponse, Refusal> {
    let identity = context.caller.identity(context.deadline(0)).await?;
    Ok(v1::WhoAmIResponse {
        principal: identity.principal.into(),
        credential: identity.credential.to_string(),
        expires_ms: identity.expires_ms,
        roles: identity.roles,
        enforcement: identity.enforcement.to_string(),
        groups: texts(&identity.claims.groups),
        tenant: identity.claims.tenant.as_deref().unwrap_or_default().to_owned(),
        scopes: texts(&identity.scopes),
    })
}

async fn login(context: Context, _: v1::LoginRequest) -> Result<v1::LoginResponse, Refusal> {
    Ok(match context.caller.create_browser_token(context.deadline(0)).await {
        Ok((id, record, secret)) => v1::LoginResponse {
            token: Some(token((id, record))),
            secret: secret.expose().to_owned(),
            error: None,
        },
        Err(error) => v1::LoginResponse { error: Some(error_map::error(&error)), ..<_>::default() },
    })
}

async fn list_access(
    context: Context,
    _: v1::ListAccessRequest,
) -> Result<v1::ListAccessResponse, Refusal> {
    let directory = context.caller.directory(context.deadline(0)).await?;
    let roles = BUILT_IN_ROLES.iter().chain(&directory.roles).map(|(name, role)| v1::Role {
        name: name.to_string(),
        allow: texts(&role.allow),
        deny: texts(&role.deny),
        is_built_in: BUILT_IN_ROLES.contains_key(name),
    });
    let users = directory.users.iter().map(|(name, user)| v1::User {
        name: name.to_string(),
        roles: texts(&user.roles),
        is_disabled: user.is_disabled,
    });
    let issuers = directory.issuers.iter().map(|(name, it)| encode_issuer(name, Issuer::clone(it)));
    let groups = directory.groups.iter();
    let groups = groups
        .map(|(name, roles)| v1::UserGroup { name: name.to_string(), roles: texts(&**roles) });
    Ok(v1::ListAccessResponse {
        roles: roles.collect(),
        users: users.collect(),
        issuers: issuers.collect(),
        groups: groups.collect(),
    })
}

/// Converts between the two types of an issuer. The braces name the fields that differ.
macro_rules! convert_issuer {
    ($from:ident => $($to:ident)::+ { $($field:ident),+ }) => {
        $($to)::+ {
            $($field,)+
            iss: $from.iss,
            audiences: $from.audiences,
            keys_url: $from.keys_url,
            keys: $from.keys,
            ca: $from.ca,
            keys_token_file: $from.keys_token_file,
            name_claim: $from.name_claim,
            groups_claim: $from.groups_claim,
            tenant_claim: $from.tenant_claim,
            scope_claim: $from.scope_claim,
            may_grant: $from.may_grant,
            required_claims: $from.required_claims,
            is_suspended: $from.is_suspended,
        }
    };
}

fn encode_issuer(name: &str, issuer: Issuer) -> v1::Issuer {
    let (name, algorithms) = (name.to_owned(), texts(issuer.algorithms.iter().map(|it| it.name())));
    convert_issuer!(issuer => v1::Issuer { name, algorithms })
}

fn set_issuer(issuer: v1::Issuer) -> Result<Change, InvalidAccess> {
    let algorithms = issuer.algorithms.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
    let revision = None;
    let decoded = convert_issuer!(issuer => Issuer { algorithms, revision });
    Ok(Change::SetIssuer(issuer.name.into(), Arc::new(decoded)))
}

async fn change_access(
    context: Context,
    request: v1::ChangeAccessRequest,
) -> Result<v1::ChangeAccessResponse, Refusal> {
    let changing = async {
        let changes = request.changes.into_iter().map(change).collect::<Result<_, _>>()?;
        context.caller.change_access(changes, request.validate_only, context.deadline(0)).await
    };
    Ok(v1::ChangeAccessResponse {
        error: changing.await.err().map(|error| error_map::error(&error)),
    })
}

fn change(change: v1::AccessChange) -> Result<Change, InvalidAccess> {
    Ok(match change.change {
        Some(Wire::SetRole(v1::Role { name, allow, deny, .. })) => Change::SetRole(
            name.into(),
            Role { allow: Rule::parse_allowing(&allow)?, deny: Rule::parse_all(&deny)? },
        ),
        Some(Wire::DeleteRole(name)) => Change::DeleteRole(name.into()),
        Some(Wire::SetUser(v1::User { name, roles, .. })) => {
            Change::SetUser(Principal::user(&name)?, roles.into_iter().map(Arc::from).collect())
        }
        Some(Wire::DeleteUser(name)) => Change::DeleteUser(Principal::user(&name)?),
        Some(Wire::SetQuota(quota)) => super::quotas::set(&quota)?,
        Some(Wire::DeleteQuota(target)) => Change::DeleteQuota(target.parse()?),
        Some(Wire::DisableUser(name)) => Change::SetDisabled(Principal::user(&name)?, true),
        Some(Wire::EnableUser(name)) => Change::SetDisabled(Principal::user(&name)?, false),
        Some(Wire::SetIssuer(issuer)) => set_issuer(issuer)?,
        Some(Wire::DeleteIssuer(name)) => Change::DeleteIssuer(name.into()),
        Some(Wire::SuspendIssuer(name)) => Change::SetSuspended(name.into(), true),
        Some(Wire::ResumeIssuer(name)) => Change::SetSuspended(name.into(), false),
        Some(Wire::RefreshIssuer(name)) => Change::RefreshIssuer(name.into()),
        Some(Wire::SetGroup(v1::UserGroup { name, roles })) => {
            Change::SetGroup(name.into(), roles.into_iter().map(Arc::from).collect())
        }
        Some(Wire::DeleteGroup(name)) => Change::DeleteGroup(name.into()),
        None => {
            return Err(InvalidAccess::Invalid(
                "a change is empty or from a newer release".to_owned(),
            ));
        }
    })
}

async fn create_token(
    context: Context,
    request: v1::CreateTokenRequest,
) -> Result<v1::CreateTokenResponse, Refusal> {
    let creating = async {
        let (user, scopes) =
            (optional_user(&request.user)?, Rule::parse_allowing(&request.scopes)?);
        let new = NewToken { user, scopes, lasts: request.lasts_ms.map(Duration::from_millis) };
        context.caller.create_token(new, context.deadline(0)).await
    };
    Ok(match creating.await {
        Ok((id, record, secret)) => v1::CreateTokenResponse {
            token: Some(token((id, record))),
            secret: secret.expose().to_owned(),
            error: None,
        },
        Err(error) => {
            v1::CreateTokenResponse { error: Some(error_map::error(&error)), ..<_>::default() }
        }
    })
}

async fn list_tokens(
    context: Context,
    _: v1::ListTokensRequest,
) -> Result<v1::ListTokensResponse, Refusal> {
    let tokens = context.caller.tokens(context.deadline(0)).await?;
    Ok(v1::ListTokensResponse { tokens: tokens.into_iter().map(token).collect() })
}

async fn revoke_token(
    context: Context,
    request: v1::RevokeTokenRequest,
) -> Result<v1::RevokeTokenResponse, Refusal> {
    let revoking =
        async { context.caller.revoke_token(request.id.parse()?, context.deadline(0)).await };
    Ok(v1::RevokeTokenResponse {
        error: revoking.await.err().map(|error| error_map::error(&error)),
    })
}

async fn test_access(
    context: Context,
    request: v1::TestAccessRequest,
) -> Result<v1::TestAccessResponse, Refusal> {
    let testing = async {
        let (user, permission) = (tested_user(&request)?, request.permission.parse()?);
        Ok::<_, AccessChangeError>(
            context.caller.test_access(user, &permission, context.deadline(0)).await?,
        )
    };
    Ok(match testing.await {
        Ok((is_allowed, reason)) => v1::TestAccessResponse { is_allowed, reason, error: None },
        Err(error) => {
            v1::TestAccessResponse { error: Some(error_map::error(&error)), ..<_>::default() }
        }
    })
}

async fn list_denials(
    context: Context,
    _: v1::ListDenialsRequest,
) -> Result<v1::ListDenialsResponse, Refusal> {
    let denials = context.caller.denials().await?.into_iter().map(|(denial, seen)| v1::Denial {
        principal: denial.principal.into(),
        address: denial.address.map(|address| address.to_string()).unwrap_or_default(),
        permission: denial.permission.to_string(),
        count: seen.count,
        last_ms: seen.last_ms,
    });
    Ok(v1::ListDenialsResponse { denials: denials.collect() })
}

fn tested_user(
    v1::TestAccessRequest { user, groups, tenant, .. }: &v1::TestAccessRequest,
) -> Result<Option<(Principal, Claims)>, InvalidAccess> {
    let claims = Claims {
        groups: groups.iter().map(|group| group.as_str().into()).collect(),
        tenant: (!tenant.is_empty()).then(|| Claims::parse_tenant(tenant)).transpose()?,
        ..Claims::default()
    };
    if user.is_empty() && claims != Claims::default() {
        let why = "user groups and a tenant can be tested only for a named user";
        return Err(InvalidAccess::Invalid(why.to_owned()));
    }
    Ok(optional_user(user)?.map(|user| (user, claims)))
}

async fn describe_audit(
    context: Context,
    request: v1::DescribeAuditRequest,
) -> Result<v1::DescribeAuditResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let described = match context.caller.describe_audit(request.flush, deadline).await {
        Ok(described) => described,
        Err(error) => {
            let error = Some(error_map::error(&error));
            return Ok(v1::DescribeAuditResponse { error, ..<_>::default() });
        }
    };
    let heads = described.heads.iter().map(|head| v1::AuditHead {
        node: head.chain.node.get(),
        chain: head.chain.to_string(),
        number: head.seq,
        hash: head.hash.to_string(),
        time_ms: head.time.get(),
    });
    Ok(v1::DescribeAuditResponse {
        heads: heads.collect(),
        unflushed_nodes: described.unflushed.iter().map(|node| node.get()).collect(),
        is_enabled: described.is_enabled,
        error: None,
    })
}

fn optional_user(name: &str) -> Result<Option<Principal>, InvalidAccess> {
    (!name.is_empty()).then(|| Principal::user(name)).transpose()
}

fn token((id, record): (TokenId, Arc<TokenRecord>)) -> v1::Token {
    v1::Token {
        id: id.into(),
        user: record.user.to_string(),
        scopes: texts(&*record.scopes),
        created_ms: record.created_ms,
        expires_ms: record.expires_ms,
        is_revoked: record.is_revoked,
        parent: record.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn texts(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
