//! `quipu.v1.Access`.

use std::sync::Arc;
use std::time::Duration;

use quipu_access::{
    BUILT_IN_ROLES, Change, Claims, Holder, InvalidAccess, Issuer, Permission, Principal, Role,
    Rule, TokenId, TokenRecord,
};
use quipu_broker::caller::{AccessChangeError, Credential, IssuedToken, NewToken, TestedAccess};
use quipu_proto::v1;
use quipu_proto::v1::access_change::Change as Wire;

use super::call::{Call, Handled};
use super::methods::Methods;

/// Adds the handlers of the service.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(who_am_i).unary(login).unary(list_access).unary(change_access);
    methods.unary(create_token).unary(list_tokens).unary(revoke_token).unary(test_access);
    methods.unary(list_denials).unary(describe_audit).unary(super::quotas::list);
    methods.unary(list_holders);
}

async fn who_am_i(call: Call, _: v1::WhoAmIRequest) -> Handled<v1::WhoAmIResponse> {
    let identity = call.caller.identity(call.deadline).await?;
    let token_id =
        if let Credential::Token(id) = identity.credential { Some(id.to_string()) } else { None };
    Ok(v1::WhoAmIResponse {
        principal: identity.principal.into(),
        credential: identity.credential.to_string(),
        expires_ms: identity.expires_ms,
        roles: identity.roles,
        enforcement: v1::Enforcement::encode(identity.enforcement),
        groups: to_strings(&identity.claims.groups),
        tenant: identity.claims.tenant.as_deref().unwrap_or_default().to_owned(),
        scopes: to_strings(&identity.scopes),
        token_id,
        is_anonymous: identity.credential == Credential::None,
    })
}

async fn login(call: Call, _: v1::LoginRequest) -> Handled<v1::LoginResponse> {
    let IssuedToken { id, record, secret } =
        call.caller.create_browser_token(call.deadline).await?;
    Ok(v1::LoginResponse {
        token: Some(encode_token(id, &record)),
        secret: secret.expose().to_owned(),
        error: None,
    })
}

async fn list_access(call: Call, _: v1::ListAccessRequest) -> Handled<v1::ListAccessResponse> {
    let directory = call.caller.directory(call.deadline).await?;
    let roles = BUILT_IN_ROLES.iter().chain(&directory.roles).map(|(name, role)| v1::Role {
        name: name.to_string(),
        allow: to_strings(&role.allow),
        deny: to_strings(&role.deny),
        is_built_in: BUILT_IN_ROLES.contains_key(name),
    });
    let users = directory.users.iter().map(|(name, user)| v1::User {
        name: name.to_string(),
        roles: to_strings(&user.roles),
        is_disabled: user.is_disabled,
    });
    let issuers =
        directory.issuers.iter().map(|(name, issuer)| encode_issuer(name, Issuer::clone(issuer)));
    let groups = directory
        .groups
        .iter()
        .map(|(name, roles)| v1::UserGroup { name: name.to_string(), roles: to_strings(&**roles) });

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
            console_client: $from.console_client,
            is_suspended: $from.is_suspended,
        }
    };
}

fn encode_issuer(name: &str, issuer: Issuer) -> v1::Issuer {
    let name = name.to_owned();
    let algorithms = to_strings(issuer.algorithms.iter().map(|it| it.name()));
    convert_issuer!(issuer => v1::Issuer { name, algorithms })
}

fn decode_set_issuer(issuer: v1::Issuer) -> Result<Change, InvalidAccess> {
    let algorithms = issuer.algorithms.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
    let revision = None;
    let decoded = convert_issuer!(issuer => Issuer { algorithms, revision });
    Ok(Change::SetIssuer(issuer.name.into(), Arc::new(decoded)))
}

async fn change_access(
    call: Call,
    request: v1::ChangeAccessRequest,
) -> Handled<v1::ChangeAccessResponse> {
    let changes = request
        .changes
        .into_iter()
        .map(decode_change)
        .collect::<Result<Vec<_>, _>>()
        .map_err(AccessChangeError::from)?;
    call.caller.change_access(changes, request.validate_only, call.deadline).await?;
    Ok(v1::ChangeAccessResponse::default())
}

fn decode_change(change: v1::AccessChange) -> Result<Change, InvalidAccess> {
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
        Some(Wire::SetQuota(quota)) => super::quotas::decode_set_quota(&quota)?,
        Some(Wire::DeleteQuota(target)) => Change::DeleteQuota(target.parse()?),
        Some(Wire::DisableUser(name)) => Change::SetDisabled(Principal::user(&name)?, true),
        Some(Wire::EnableUser(name)) => Change::SetDisabled(Principal::user(&name)?, false),
        Some(Wire::SetIssuer(issuer)) => decode_set_issuer(*issuer)?,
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
    call: Call,
    request: v1::CreateTokenRequest,
) -> Handled<v1::CreateTokenResponse> {
    let new_token = NewToken {
        user: optional_user(&request.user).map_err(AccessChangeError::from)?,
        scopes: Rule::parse_allowing(&request.scopes).map_err(AccessChangeError::from)?,
        lasts: request.lasts_ms.map(Duration::from_millis),
    };
    let IssuedToken { id, record, secret } =
        call.caller.create_token(new_token, call.deadline).await?;
    Ok(v1::CreateTokenResponse {
        token: Some(encode_token(id, &record)),
        secret: secret.expose().to_owned(),
        error: None,
    })
}

async fn list_tokens(call: Call, _: v1::ListTokensRequest) -> Handled<v1::ListTokensResponse> {
    let records = call.caller.tokens(call.deadline).await?;
    let tokens = records.into_iter().map(|(id, record)| encode_token(id, &record)).collect();
    Ok(v1::ListTokensResponse { tokens })
}

async fn revoke_token(
    call: Call,
    request: v1::RevokeTokenRequest,
) -> Handled<v1::RevokeTokenResponse> {
    let id = request.id.parse::<TokenId>().map_err(AccessChangeError::from)?;
    call.caller.revoke_token(id, call.deadline).await?;
    Ok(v1::RevokeTokenResponse::default())
}

async fn test_access(
    call: Call,
    request: v1::TestAccessRequest,
) -> Handled<v1::TestAccessResponse> {
    let user = tested_user(&request).map_err(AccessChangeError::from)?;
    let permission = request.permission.parse::<Permission>().map_err(AccessChangeError::from)?;
    let TestedAccess { is_allowed, reason } =
        call.caller.test_access(user, &permission, call.deadline).await?;
    Ok(v1::TestAccessResponse { is_allowed, reason, error: None })
}

async fn list_holders(
    call: Call,
    request: v1::ListHoldersRequest,
) -> Handled<v1::ListHoldersResponse> {
    let permission = request.permission.parse::<Permission>().map_err(AccessChangeError::from)?;
    let holders = call.caller.holders(permission, call.deadline).await?;
    Ok(v1::ListHoldersResponse {
        users: holders.users.into_iter().map(encode_holder).collect(),
        groups: holders.groups.into_iter().map(encode_holder).collect(),
        error: None,
    })
}

fn encode_holder(Holder { name, role, rule, depends_on_tenant }: Holder) -> v1::PermissionHolder {
    v1::PermissionHolder { name, role, rule, depends_on_tenant }
}

async fn list_denials(call: Call, _: v1::ListDenialsRequest) -> Handled<v1::ListDenialsResponse> {
    let denials = call.caller.denials().await?.into_iter().map(|(denial, seen)| v1::Denial {
        principal: denial.principal.into(),
        address: denial.address.map(|address| address.to_string()).unwrap_or_default(),
        permission: denial.permission.to_string(),
        count: seen.count,
        last_ms: seen.last_ms,
    });
    Ok(v1::ListDenialsResponse { denials: denials.collect() })
}

/// The user whose access a request tests, or `None` if the caller tests its own.
fn tested_user(
    v1::TestAccessRequest { user, groups, tenant, .. }: &v1::TestAccessRequest,
) -> Result<Option<(Principal, Claims)>, InvalidAccess> {
    let claims = Claims {
        groups: groups.iter().map(|group| group.as_str().into()).collect(),
        tenant: if tenant.is_empty() { None } else { Some(Claims::parse_tenant(tenant)?) },
        ..Claims::default()
    };

    if user.is_empty() && claims != Claims::default() {
        let why = "user groups and a tenant can be tested only for a named user";
        return Err(InvalidAccess::Invalid(why.to_owned()));
    }
    Ok(optional_user(user)?.map(|user| (user, claims)))
}

async fn describe_audit(
    call: Call,
    request: v1::DescribeAuditRequest,
) -> Handled<v1::DescribeAuditResponse> {
    let status = call.caller.describe_audit(request.flush, call.deadline).await?;
    let heads = status.heads.iter().map(|head| v1::AuditHead {
        node: head.chain.node.get(),
        chain: head.chain.to_string(),
        number: head.seq,
        hash: head.hash.to_string(),
        time_ms: head.time.get(),
    });
    Ok(v1::DescribeAuditResponse {
        heads: heads.collect(),
        unflushed_nodes: status.unflushed.iter().map(|node| node.get()).collect(),
        is_enabled: status.is_enabled,
        error: None,
    })
}

fn optional_user(name: &str) -> Result<Option<Principal>, InvalidAccess> {
    if name.is_empty() {
        return Ok(None);
    }
    Principal::user(name).map(Some)
}

fn encode_token(id: TokenId, record: &TokenRecord) -> v1::Token {
    let creator = record.creator.as_ref();
    v1::Token {
        id: id.into(),
        user: record.user.to_string(),
        scopes: to_strings(&*record.scopes),
        created_ms: record.created_ms,
        expires_ms: record.expires_ms,
        is_revoked: record.is_revoked,
        creator: creator.map(|it| it.principal.clone()).unwrap_or_default(),
        creator_token: creator.and_then(|it| it.token).map(|id| id.to_string()).unwrap_or_default(),
        parent: record.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn to_strings(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
