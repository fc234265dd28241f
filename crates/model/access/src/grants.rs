//! Decides what a principal may do.

use std::sync::Arc;

use quipu_types::dead_letters::{GROUP, TOPIC_SUFFIX};
use quipu_types::limits::TOPIC_NAME_BYTES_MAX;

use crate::rule::{Placeholders, Target};
use crate::{AccessError, Action, Permission, Principal, Role, Rule};

/// The name under which the granting scopes of a JWT act as a role. No real role can have it.
pub(crate) const SCOPES_ROLE: &str = "(scopes)";

/// The rules that apply to one principal with one credential.
#[derive(Clone, Debug)]
pub struct Grants {
    pub(crate) principal: Principal,
    pub(crate) tenant: Option<Arc<str>>,
    pub(crate) roles: Vec<(Arc<str>, Arc<Role>)>,
    /// If not empty, only what these rules include is allowed.
    pub(crate) scopes: Arc<[Rule]>,
}

/// A decision and its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This rule of this role allows the action, and no rule denies it.
    Allowed(&'a Rule, &'a str),
    /// This rule of this role denies the action.
    Denied(&'a Rule, &'a str),
    /// No rule allows the action.
    NoRule,
    /// A rule allows the action, but the token's scopes do not include it.
    OutOfScope,
}

impl Verdict<'_> {
    /// Whether the action is allowed.
    #[must_use]
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::Allowed(..))
    }
}

impl Grants {
    /// Decides whether the principal may perform an action on a name, which is empty for an action
    /// on the cluster. That is the case if a role allows it, the token's scopes include it, and no
    /// role denies it.
    #[must_use]
    pub fn judge(&self, action: Action, name: &str) -> Verdict<'_> {
        self.decide(action, Target::Name(name))
    }

    /// Like [`Self::judge`], for every name that starts with `prefix`.
    #[must_use]
    pub fn judge_prefix(&self, action: Action, prefix: &str) -> Verdict<'_> {
        self.decide(action, Target::Prefix(prefix))
    }

    /// Like [`Self::judge`] for `create`, except that `subscribe:T` also allows the name `T.dlq`.
    /// The caller must then check that `T` exists, and choose the settings of the new topic.
    #[must_use]
    pub fn judge_dead_letter_topic(&self, name: &str) -> Verdict<'_> {
        let action = Action::Create;
        let target = Target::Name(name);
        self.decide_by(action, target, |rule| {
            self.includes(rule, action, target) || self.reads_source(rule, target)
        })
    }

    /// Whether a deny rule for this very action matches a name.
    #[must_use]
    pub fn denies(&self, action: Action, name: &str) -> bool {
        self.denial_of(action, Target::Name(name)).is_some()
    }

    /// Whether the rules include an action on any name, not counting deny rules.
    #[must_use]
    pub fn has_any(&self, action: Action) -> bool {
        let includes = |rule: &Rule| {
            // `subscribe:T` includes `publish:T.dlq`.
            let is_implied = rule.action == Action::Subscribe && action == Action::Publish;
            rule.action == action || rule.action == Action::Govern || is_implied
        };
        self.allow_rules().any(|(rule, _)| includes(rule))
            && (self.scopes.is_empty() || self.scopes.iter().any(includes))
    }

    /// The names of the principal's roles.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().map(|(name, _)| &**name).filter(|name| *name != SCOPES_ROLE)
    }

    /// If not empty, only what these rules include is allowed.
    #[must_use]
    pub fn scopes(&self) -> &[Rule] {
        &self.scopes
    }

    /// A verdict on a permission as a sentence.
    #[must_use]
    pub fn explain(&self, verdict: Verdict<'_>, permission: &Permission) -> String {
        let principal = &self.principal;
        let reason = match verdict {
            Verdict::Allowed(rule, SCOPES_ROLE) => {
                format!("the scope {rule} of its JWT allows {permission} to {principal}")
            }
            Verdict::Allowed(rule, role) => {
                format!("the rule {rule} of role {role} allows {permission} to {principal}")
            }
            Verdict::Denied(rule, role) => {
                format!("the deny rule {rule} of role {role} forbids {permission} to {principal}")
            }
            Verdict::NoRule => {
                let roles = self.roles().collect::<Vec<_>>().join(", ");
                let roles = if roles.is_empty() { "none" } else { &roles };
                let hint = self.hint(permission);
                format!("no rule of {principal} allows {permission} (roles: {roles}){hint}")
            }
            Verdict::OutOfScope => {
                format!("the scopes of this token of {principal} do not include {permission}")
            }
        };

        match self.unmatchable_rule(verdict, permission.action) {
            Some(rule) => format!(
                "{reason}; the rule {rule} matches no topic for {principal}, because a topic name \
                 cannot contain /"
            ),
            None => reason,
        }
    }

    /// A rule that could have changed the verdict, if the principal had no prefix.
    fn unmatchable_rule(&self, verdict: Verdict<'_>, action: Action) -> Option<&Rule> {
        if !self.principal.as_str().contains('/') {
            return None;
        }

        let could_deny = |rule: &&Rule| rule.has_user_in_topic() && rule.action == action;
        let could_allow = |rule: &&Rule| {
            rule.has_user_in_topic() && (rule.action == action || action == Action::Describe)
        };
        match verdict {
            Verdict::Allowed(..) => {
                self.roles.iter().flat_map(|(_, role)| &role.deny).find(could_deny)
            }
            Verdict::NoRule => self.allow_rules().map(|(rule, _)| rule).find(could_allow),
            Verdict::OutOfScope => self.scopes.iter().find(could_allow),
            Verdict::Denied(..) => None,
        }
    }

    /// The error for a verdict that does not allow a permission.
    #[must_use]
    pub fn denial(&self, verdict: Verdict<'_>, permission: Permission) -> AccessError {
        let reason = self.explain(verdict, &permission);
        AccessError::Denied {
            principal: self.principal.clone(),
            permission: permission.into(),
            reason,
        }
    }

    /// What to add to the explanation that no rule allows a permission.
    fn hint(&self, Permission { action, name }: &Permission) -> String {
        let ambiguous_rule = self
            .allow_rules()
            .filter(|(rule, _)| rule.action == *action || *action == Action::Describe)
            .find_map(|(rule, _)| Some((rule, rule.ambiguity(self.placeholders(), name)?)));

        if let Some((rule, why)) = ambiguous_rule {
            format!("; the rule {rule} does not apply, because {why}")
        } else if *action == Action::Describe {
            // Clients describe a topic before they use it, so a caller that lacks `publish` or
            // `subscribe` is denied `describe` first. Name the permissions that it probably needs.
            format!("; publish:{name} and subscribe:{name} each include it")
        } else if *action == Action::Create && self.judge_dead_letter_topic(name).is_allowed() {
            "; subscribe allows only creating the dead-letter topic of an existing topic, without \
             settings"
                .to_owned()
        } else {
            String::new()
        }
    }

    fn decide(&self, action: Action, target: Target<'_>) -> Verdict<'_> {
        self.decide_by(action, target, |rule| self.includes(rule, action, target))
    }

    fn decide_by(
        &self,
        action: Action,
        target: Target<'_>,
        includes: impl Fn(&Rule) -> bool,
    ) -> Verdict<'_> {
        if let Some((rule, role)) = self.denial_of(action, target) {
            return Verdict::Denied(rule, role);
        }

        if let Some((rule, role)) = self.allow_rules().find(|(rule, _)| includes(rule)) {
            let is_in_scope = self.scopes.is_empty() || self.scopes.iter().any(&includes);
            return if is_in_scope { Verdict::Allowed(rule, role) } else { Verdict::OutOfScope };
        }

        if action == Action::Describe {
            // Every action on a topic includes `describe`. If the caller would have one of them but
            // for a deny rule, report that rule as the reason.
            for (allow_rule, _) in self.allow_rules() {
                if allow_rule.action.is_on_topics()
                    && allow_rule.covers(self.placeholders(), target)
                    && let Some((deny_rule, role)) = self.denial_of(allow_rule.action, target)
                {
                    return Verdict::Denied(deny_rule, role);
                }
            }
        }
        Verdict::NoRule
    }

    fn placeholders(&self) -> Placeholders<'_> {
        Placeholders { user: self.principal.as_str(), tenant: self.tenant.as_deref() }
    }

    /// Each allow rule, with the name of its role.
    pub(crate) fn allow_rules(&self) -> impl Iterator<Item = (&Rule, &str)> {
        self.roles.iter().flat_map(|(name, role)| role.allow.iter().map(|rule| (rule, &**name)))
    }

    /// The first deny rule that forbids an action on a target, with the name of its role.
    fn denial_of(&self, action: Action, target: Target<'_>) -> Option<(&Rule, &str)> {
        for (role_name, role) in &self.roles {
            for rule in &role.deny {
                if rule.action == action && rule.touches(self.placeholders(), target) {
                    return Some((rule, role_name));
                }
            }
        }

        if action == Action::Request
            && let Target::Name(name) = target
        {
            return self.denial_of(Action::Publish, Target::Name(action.without_subject(name)));
        }

        // Dead letters are copies of events, so a rule that denies `subscribe` or `describe` on `T`
        // also denies it on `T.dlq`. The check of the length bounds the recursion for a name with
        // many suffixes, and excludes no valid topic name.
        if matches!(action, Action::Subscribe | Action::Describe)
            && let Target::Name(name) = target
            && name.len() <= TOPIC_NAME_BYTES_MAX
            && let Some(source) = name.strip_suffix(TOPIC_SUFFIX)
        {
            return self.denial_of(action, Target::Name(source));
        }
        None
    }

    /// Whether an allow rule matches a target, and its own action is not denied there.
    fn is_effective(&self, rule: &Rule, target: Target<'_>) -> bool {
        rule.covers(self.placeholders(), target) && self.denial_of(rule.action, target).is_none()
    }

    /// Whether the target is `T.dlq`, and an allow rule gives `subscribe:T`.
    fn reads_source(&self, rule: &Rule, target: Target<'_>) -> bool {
        let Target::Name(name) = target else { return false };
        let Some(source) = name.strip_suffix(TOPIC_SUFFIX) else { return false };
        rule.action == Action::Subscribe && self.is_effective(rule, Target::Name(source))
    }

    /// Whether a rule for `publish` or `request` matches the target `STORE/SUBJECT`.
    fn allows_request(&self, rule: &Rule, target: Target<'_>) -> bool {
        let Target::Name(name) = target else { return false };
        let store = Action::Request.without_subject(name);
        if rule.action == Action::Publish {
            return rule.covers(self.placeholders(), Target::Name(store));
        }
        // The store is also matched alone, because the `/` in a user's name must not end it.
        rule.covers_store(self.placeholders(), store) && rule.covers(self.placeholders(), target)
    }

    /// Whether a rule allows requests to the target, and no rule denies all of its subjects.
    fn sends_requests_to(&self, rule: &Rule, target: Target<'_>) -> bool {
        let Target::Name(store) = target else { return false };
        rule.covers_store(self.placeholders(), store)
            && self.denial_of(Action::Request, Target::Name(&format!("{store}/"))).is_none()
    }

    /// Whether the target is the group that is named after the principal. The group that tracks dead
    /// letters belongs to no principal.
    fn is_own_group(&self, target: Target<'_>) -> bool {
        let Target::Name(name) = target else { return false };
        name == self.principal.as_str() && name != GROUP
    }

    /// Whether an allow rule includes an action, directly or because the action comes with the
    /// rule's own action. What comes with an action that is denied is not included.
    fn includes(&self, rule: &Rule, action: Action, target: Target<'_>) -> bool {
        use Action::{Describe, Govern, Inspect, Join, Operate, Publish, Request, Subscribe};

        match (rule.action, action) {
            // `subscribe:T` includes publishing to `T.dlq`, and joining the group that is named
            // after the principal. As separate rules they would be easy to forget, which would show
            // only at a service's first dead letter, or when it starts to consume.
            (Subscribe, Publish) => self.reads_source(rule, target),
            (Subscribe, Join) => self.is_own_group(target),
            (Subscribe, Describe) => {
                self.is_effective(rule, target) || self.reads_source(rule, target)
            }
            (Publish | Request, Request) => self.allows_request(rule, target),
            (Request, Describe) => self.sends_requests_to(rule, target),
            (Govern, _) | (Operate, Inspect) => self.is_effective(rule, Target::CLUSTER),
            (rule_action, Describe) if rule_action.is_on_topics() => {
                self.is_effective(rule, target)
            }
            (rule_action, _) => rule_action == action && rule.covers(self.placeholders(), target),
        }
    }
}
