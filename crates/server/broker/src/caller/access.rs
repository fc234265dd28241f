//! Manages roles, users, tokens, issuers and user groups. This needs `govern`, except for a user's
//! own tokens.

use std::sync::Arc;
use std::time::Duration;

use quipu_access::Action::Govern;
use quipu_access::{
    AccessError, BUILT_IN_ROLES, Change, Claims, Creator, Directory, Holders, InvalidAccess,
    Issuer, Permission, Principal, QuotaTarget, Rule, ScramKeys, Token, TokenId, TokenRecord,
};
use quipu_metadata::{MetadataError, Refusal};
use quipu_runtime::{Deadline, run_blocking};
use quipu_tls::Https;
use quipu_types::{Enforcement, Secret};

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Credential, Guarded};
use crate::denials::{Denial, Occurrences};

/// Why roles, users or tokens were not changed.
pub type AccessChangeError = Guarded<MetadataError>;

impl From<InvalidAccess> for AccessChangeError {
    fn from(invalid: InvalidAccess) -> Self {
        Self::Failed(Refusal::Access(invalid).into())
    }
}

/// A caller as this node sees it.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its name.
    pub principal: Principal,
    /// How it was authenticated.
    pub credential: Credential,
    /// When its credential expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
    pub roles: Vec<String>,
    /// Its user groups and its tenant.
    pub claims: Arc<Claims>,
    /// If not empty, its credential allows only what these rules include.
    pub scopes: Vec<Rule>,
    /// The node's `auth.client`.
    pub enforcement: Enforcement,
}

/// A token to create.
#[derive(Clone, Debug)]
pub struct NewToken {
    /// Its user, or `None` for the caller.
    pub user: Option<Principal>,
    /// If not empty, the token allows only what these rules include.
    pub scopes: Vec<Rule>,
    /// How long it is valid, or `None` if it does not expire.
    pub lasts: Option<Duration>,
}

/// A token that was just created.
pub struct IssuedToken {
    pub id: TokenId,
    pub record: Arc<TokenRecord>,
    /// The text that a client presents. It is stored nowhere.
    pub secret: Secret,
}

/// Whether the rules give a permission, and why.
#[derive(Clone, Debug)]
pub struct TestedAccess {
    pub is_allowed: bool,
    pub reason: String,
}

impl Caller {
    /// Describes the caller.
    ///
    /// # Errors
    /// If its credential has just ended.
    pub async fn identity(&self, deadline: Deadline) -> Result<Identity, AccessError> {
        self.broker().node.confirm_for_reader(deadline).await?;
        let grants = self.rights()?.grants;
        Ok(Identity {
            principal: self.principal().clone(),
            credential: self.credential(),
            expires_ms: self.login.expires_ms,
            roles: grants.iter().flat_map(|grants| grants.roles()).map(str::to_owned).collect(),
            claims: self.login.claims.clone().unwrap_or_default(),
            scopes: grants.iter().flat_map(|grants| grants.scopes()).cloned().collect(),
            enforcement: self.enforcement(),
        })
    }

    /// The roles and users.
    ///
    /// # Errors
    /// If the permission is missing.
    pub async fn directory(&self, deadline: Deadline) -> Result<Arc<Directory>, AccessError> {
        self.require(Govern, CLUSTER).await?;
        self.current_directory(deadline).await
    }

    /// Applies all changes or none. Dropping the future does not cancel them.
    ///
    /// # Errors
    /// Describes the first invalid change.
    pub async fn change_access(
        &self,
        changes: Vec<Change>,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<(), AccessChangeError> {
        let call = AdminCall::new("ChangeAccess", Govern, CLUSTER)
            .detail(changes_text(&changes))
            .dry_run(is_validate_only);
        self.audited(call, async {
            let directory = self.directory(deadline).await?;
            self.limit_browser_token(&changes, &directory)?;

            for change in &changes {
                check_deleted_exists(change, &directory)?;
                self.check_against_node(change)?;
            }

            let changes =
                directory.reviewed(changes, |prefix| self.gate.state.config.reserves(prefix))?;
            if is_validate_only {
                let metadata = &self.broker().node.metadata;
                return metadata.preview_access(changes).map_err(Guarded::Failed);
            }
            self.propose_access(changes, deadline).await
        })
        .await
    }

    /// The checks of a change that the metadata group cannot make, because they need this node's
    /// settings or its TLS library.
    fn check_against_node(&self, change: &Change) -> Result<(), InvalidAccess> {
        if let Change::SetIssuer(name, issuer) = change {
            if self.enforcement() == Enforcement::Off {
                // The nodes send an issuer's `keys_token_file` to the issuer's server. Without
                // access control, any client could name its own server and obtain that file.
                let why =
                    "issuers cannot be set while auth.client is off: set it to accept or require";
                return Err(InvalidAccess::Invalid(why.to_owned()));
            }
            if !issuer.ca.is_empty()
                && let Err(error) = Https::trusting(&issuer.ca)
            {
                let name = format!("{name:.64}");
                return Err(InvalidAccess::Invalid(format!("issuer {name:?}: {error}")));
            }
        }

        let admins = &self.gate.state.config.admins;
        if let Change::SetQuota(QuotaTarget::User(name), _) = change
            && admins.contains(name)
        {
            let why = format!("{name} is in auth.admins, and no quota applies to those users");
            return Err(InvalidAccess::Invalid(why));
        }
        if let Change::SetDisabled(name, true) = change
            && admins.contains(name)
        {
            return Err(InvalidAccess::Invalid(format!(
                "{name} is in auth.admins and cannot be disabled: revoke its certificate with \
                 `quipu cert revoke`, or remove it from that setting on every node"
            )));
        }
        Ok(())
    }

    /// Creates a token and returns its text, which is stored nowhere.
    ///
    /// A user may create its own tokens if it presents a certificate. A token cannot create another
    /// one without `govern`, because the new token would survive the revocation of the first. A token
    /// for the caller expires no later than the caller's credential, even with `govern`.
    ///
    /// # Errors
    /// If the user does not exist, or has too many tokens.
    pub async fn create_token(
        &self,
        NewToken { user, scopes, lasts }: NewToken,
        deadline: Deadline,
    ) -> Result<IssuedToken, AccessChangeError> {
        let directory = self.current_directory(deadline).await?;
        let user = user.unwrap_or_else(|| self.principal().clone());
        let created_ms = self.broker().node.cluster_time().get();
        let mut expires_ms = lasts.map(|lifetime| {
            created_ms.saturating_add(lifetime.as_millis().try_into().unwrap_or(i64::MAX))
        });

        let rights = self.rights()?;
        let is_own = user == *self.principal();
        if !is_own || self.credential() != Credential::Certificate {
            rights.check(Govern, CLUSTER)?;
        }
        self.deny_browser_token(&format!("create a token for {user}"))?;
        if is_own && let Some(login_expires_ms) = self.login.expires_ms {
            expires_ms = Some(expires_ms.unwrap_or(i64::MAX).min(login_expires_ms));
        }

        // Nodes and anonymous callers are not users.
        let user = Principal::user(user.as_str())?;
        // A user in `auth.admins` may have no entry in the directory. A token needs one, so the
        // entry is created together with the token.
        let is_implied =
            self.gate.state.config.admins.contains(&user) && !directory.users.contains_key(&user);
        let mut changes = Vec::new();
        if is_implied {
            changes.push(Change::SetUser(user.clone(), [].into()));
        }

        // The limit is checked first, because the keys are costly.
        self.admit_token_change()?;
        let (Token { id, digest }, secret) = generate_token();
        let scram = derive_scram_keys(user.clone(), secret.clone()).await?;

        let creator_token =
            if let Credential::Token(id) = self.credential() { Some(id) } else { None };
        let record = TokenRecord {
            user,
            digest,
            scopes: scopes.into(),
            created_ms,
            expires_ms,
            is_revoked: false,
            parent: None,
            creator: Some(Creator {
                principal: self.principal().to_string(),
                token: creator_token,
            }),
            scram: Some(Arc::new(scram)),
        };

        changes.push(Change::AddToken(id, record.clone()));
        self.apply_token_changes("CreateToken", changes, deadline).await?;
        Ok(IssuedToken { id, record: Arc::new(record), secret })
    }

    /// The caller's tokens, or with `govern` all tokens.
    ///
    /// # Errors
    /// If the caller's credential has just ended.
    pub async fn tokens(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<(TokenId, Arc<TokenRecord>)>, AccessError> {
        let directory = self.current_directory(deadline).await?;
        let sees_all = self.rights()?.allows(Govern, CLUSTER);
        let visible = directory
            .tokens
            .iter()
            .filter(|(_, token)| sees_all || token.user == *self.principal());
        Ok(visible.map(|(id, token)| (*id, Arc::clone(token))).collect())
    }

    /// Revokes a token. Without `govern`, a token may revoke itself, a certificate the tokens of its
    /// user, and every credential the browser tokens of its user.
    ///
    /// # Errors
    /// If there is no such token.
    pub async fn revoke_token(
        &self,
        id: TokenId,
        deadline: Deadline,
    ) -> Result<(), AccessChangeError> {
        let directory = self.current_directory(deadline).await?;
        let uses_certificate_or_this_token =
            [Credential::Certificate, Credential::Token(id)].contains(&self.credential());
        let may_revoke_as_owner = directory.tokens.get(&id).is_some_and(|token| {
            let is_browser_token = token.parent.is_some();
            token.user == *self.principal() && (uses_certificate_or_this_token || is_browser_token)
        });
        let changes = vec![Change::RevokeToken(id)];
        if !may_revoke_as_owner {
            self.rights()?.check(Govern, CLUSTER)?;
            self.limit_browser_token(&changes, &directory)?;
        }
        self.change_tokens("RevokeToken", changes, deadline).await
    }

    /// Whether the rules give a permission to a user whose JWT has these claims, and why. With `None`,
    /// tests the caller with its credential, which needs no permission.
    ///
    /// # Errors
    /// If the permission to test other users is missing.
    pub async fn test_access(
        &self,
        user: Option<(Principal, Claims)>,
        permission: &Permission,
        deadline: Deadline,
    ) -> Result<TestedAccess, AccessError> {
        let directory = self.current_directory(deadline).await?;
        let rights = self.rights()?;

        let grants = match (user, &rights.grants) {
            (None, Some(caller_grants)) => caller_grants.clone(),
            (user, _) => {
                rights.check(Govern, CLUSTER)?;
                let (user, claims) =
                    user.unwrap_or_else(|| (Principal::anonymous(), Claims::default()));
                let is_admin = self.gate.state.config.admins.contains(&user);
                if !is_admin && directory.users.get(&user).is_some_and(|user| user.is_disabled) {
                    let reason = format!("user {user} is disabled");
                    return Ok(TestedAccess { is_allowed: false, reason });
                }
                directory.grants_with(&user, is_admin, Arc::default(), Some(&claims))
            }
        };

        if permission.is_any_create() {
            let is_allowed = grants.has_any(permission.action);
            let article = if is_allowed { "a" } else { "no" };
            let reason = format!("{article} rule allows creating some name");
            return Ok(TestedAccess { is_allowed, reason });
        }

        let verdict = grants.judge(permission.action, &permission.name);
        Ok(TestedAccess {
            is_allowed: verdict.is_allowed(),
            reason: grants.explain(verdict, permission),
        })
    }

    /// The users and the user groups whose own roles give a permission.
    ///
    /// # Errors
    /// If the caller lacks `govern`.
    pub async fn holders(
        &self,
        permission: Permission,
        deadline: Deadline,
    ) -> Result<Holders, AccessError> {
        let directory = self.directory(deadline).await?;
        let admins = self.gate.state.config.admins.clone();
        let finding = run_blocking(move || directory.holders(&permission, &admins));
        // The job is lost if the node stops, and the client then retries at another node.
        finding.await.map_err(|_| AccessError::Unconfirmed)
    }

    /// What this node has denied since it started, or with `auth.client = accept` would have denied.
    ///
    /// # Errors
    /// If the permission is missing.
    pub async fn denials(&self) -> Result<Vec<(Denial, Occurrences)>, AccessError> {
        self.require(Govern, CLUSTER).await?;
        Ok(self.gate.state.denials.list())
    }

    /// Adds an entry to [`Self::denials`].
    pub(super) fn add_to_denials(&self, permission: &Permission) {
        let principal = self.principal().clone();
        let permission = permission.clone();
        let denial = Denial { principal, address: self.address, permission };
        self.gate.state.denials.record(denial, self.clock().cluster_ms());
    }

    /// The directory with every change made before the call, unless the metadata group is
    /// unavailable.
    pub(super) async fn current_directory(
        &self,
        deadline: Deadline,
    ) -> Result<Arc<Directory>, AccessError> {
        self.broker().node.confirm_for_reader(deadline).await?;
        Ok(Arc::clone(&self.broker().image().access))
    }

    /// Applies and records changes that the caller is known to be allowed to make.
    pub(super) async fn change_tokens(
        &self,
        operation: &'static str,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), AccessChangeError> {
        self.admit_token_change()?;
        self.apply_token_changes(operation, changes, deadline).await
    }

    /// Counts a change toward the limit of a caller without `govern`.
    fn admit_token_change(&self) -> Result<(), AccessError> {
        if !self.rights()?.allows(Govern, CLUSTER) {
            let accounts = &self.broker().inner.accounts;
            accounts.admit_token_change(self.principal(), self.clock().monotonic())?;
        }
        Ok(())
    }

    async fn apply_token_changes(
        &self,
        operation: &'static str,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), AccessChangeError> {
        let call =
            AdminCall::new(operation, Govern, CLUSTER).detail(changes_text(&changes)).authorized();
        self.audited(call, self.propose_access(changes, deadline)).await
    }

    async fn propose_access(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), AccessChangeError> {
        let change_texts: Vec<String> = changes.iter().map(Change::to_string).collect();
        let description = format!("{:.2000}", change_texts.join("; "));

        let metadata = &self.broker().node.metadata;
        metadata.change_access(changes, deadline).await.map_err(Guarded::Failed)?;
        tracing::info!(by = %self.principal(), changes = description, "access was changed");
        Ok(())
    }
}

/// A random token, and the text that a client presents.
pub(super) fn generate_token() -> (Token, Secret) {
    let mut random = [0; Token::RANDOM_BYTES];
    getrandom::fill(&mut random).expect("the operating system provides random bytes");
    Token::generate(&random)
}

async fn derive_scram_keys(user: Principal, token: Secret) -> Result<ScramKeys, AccessError> {
    let deriving = run_blocking(move || ScramKeys::derive(&user, &token));
    // The job is lost if the node stops, and the client then retries at another node.
    deriving.await.map_err(|_| AccessError::Unconfirmed)
}

/// Rejects the deletion of something that does not exist. The metadata group accepts such a
/// deletion, so that its command can be retried.
fn check_deleted_exists(change: &Change, directory: &Directory) -> Result<(), InvalidAccess> {
    if let Change::DeleteRole(name) = change
        && !directory.roles.contains_key(name)
        && !BUILT_IN_ROLES.contains_key(name)
    {
        return Err(InvalidAccess::unknown("role", name));
    }
    if let Change::DeleteUser(name) = change
        && !directory.users.contains_key(name)
    {
        return Err(InvalidAccess::unknown("user", name));
    }
    if let Change::DeleteIssuer(name) = change
        && !directory.issuers.contains_key(name)
    {
        return Err(InvalidAccess::unknown("issuer", name));
    }
    if let Change::DeleteGroup(name) = change
        && !directory.groups.contains_key(name)
    {
        return Err(InvalidAccess::unknown("user-group", name));
    }
    if let Change::DeleteQuota(target) = change
        && !directory.quotas.contains(target)
    {
        return Err(InvalidAccess::unknown("quota", target));
    }
    Ok(())
}

/// The changes for the audit log, with the rules that they grant.
fn changes_text(changes: &[Change]) -> String {
    changes.iter().map(change_text).collect::<Vec<_>>().join("; ")
}

fn change_text(change: &Change) -> String {
    if let Change::SetRole(_, role) = change {
        let allowed = rules_text(&role.allow);
        let denied = rules_text(&role.deny);
        format!("{change} to allow [{allowed}] and deny [{denied}]")
    } else if let Change::SetIssuer(_, issuer) = change {
        // The keys and the CA certificates are too long for an audit record. Their hashes suffice
        // to show whether they have changed.
        let keys = hash_text(&issuer.keys);
        let ca = hash_text(&issuer.ca);
        let issuer = Issuer { keys, ca, ..Issuer::clone(issuer) };
        format!("{change} with {}", serde_json::json!(issuer))
    } else if let Change::AddToken(_, token) = change {
        let scopes = rules_text(&token.scopes);
        let end = token.expires_ms.map(quipu_audit::time_text);
        let expiry = end.map(|time| format!(", until {time}")).unwrap_or_default();
        format!("{change} with the scopes [{scopes}]{expiry}")
    } else {
        change.to_string()
    }
}

fn rules_text(rules: &[Rule]) -> String {
    rules.iter().map(Rule::to_string).collect::<Vec<_>>().join(" ")
}

fn hash_text(document: &str) -> String {
    if document.is_empty() {
        return String::new();
    }
    format!("SHA-256 {}", quipu_audit::Hash::of(document.as_bytes()))
}
