//! `quipu cert`, `user`, `role`, `token` and `access`, and the flags for credentials.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::ServeArgs;

/// The flags for TLS and logins. A context stores the same values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct Credentials {
    /// The CA that signed the nodes' certificates; turns on TLS. Default: $QUIPU_TLS_CA, else the
    /// system's CAs if the address starts with quipus://.
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
    /// The client certificate. Default: $QUIPU_TLS_CERT.
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    /// The key of the client certificate. Default: $QUIPU_TLS_KEY.
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    /// A file that contains an API token or a JWT. Default: $QUIPU_TOKEN_FILE, or the token in
    /// $QUIPU_TOKEN.
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// A shell command that prints an API token or a JWT; it runs again before that expires.
    /// Default: $QUIPU_TOKEN_COMMAND.
    #[arg(long, global = true, value_name = "COMMAND", conflicts_with = "token_file")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_command: Option<String>,
    /// Send the token without TLS, because the network itself is encrypted. Certificates are always
    /// verified.
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
}

/// The directory of a CA.
#[derive(Debug, Args)]
pub struct CaDir {
    /// Directory of the CA and of the files that it issues.
    #[arg(long, default_value = "certs", value_name = "DIR")]
    pub dir: PathBuf,
}

/// The flags for issuing a certificate.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// The CA.
    #[command(flatten)]
    pub ca: CaDir,
    /// Write the files into this directory instead.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// How long the certificate is valid. Choose a short time only if it is renewed automatically.
    #[arg(long, default_value = "1825d", value_name = "DURATION")]
    pub valid_for: String,
    /// Replace an existing certificate and key. The old certificate stays valid until it expires or
    /// is revoked.
    #[arg(long)]
    pub renew: bool,
}

/// `quipu cert …`.
#[derive(Debug, Subcommand)]
pub enum CertVerb {
    /// Creates a CA that is valid for ten years, and a certificate for the user admin.
    #[command(after_help = "Example:\n  quipu cert init --name prod")]
    Init {
        /// The CA.
        #[command(flatten)]
        ca: CaDir,
        /// The name of the cluster. Set cluster.name on its nodes to the same value.
        #[arg(long, default_value = "quipu")]
        name: String,
        /// Succeed if the directory already has the CA of this cluster.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Issues the certificate of a node, into DIR/node-ID.
    #[command(after_help = "Examples:\n  quipu cert node 2 --host quipu-2 --host 10.0.0.2\n  \
        quipu cert node --shared --host '*.quipu.svc'    one certificate for all pods")]
    Node {
        /// Node id.
        #[arg(required_unless_present = "shared", conflicts_with = "shared")]
        node: Option<u64>,
        /// Issue one certificate for all nodes, into DIR/nodes. Any holder can then act as any node.
        #[arg(long)]
        shared: bool,
        /// A DNS name or IP address under which clients reach the node; may be repeated. localhost
        /// is always included. Default with --renew: the hosts of the old certificate.
        #[arg(long)]
        host: Vec<String>,
        /// Where and for how long.
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Issues the client certificate of a user, into DIR/user-NAME.
    #[command(after_help = "Example:\n  quipu cert user sms-service")]
    User {
        /// Name of the user. Its rights come from `quipu user set`.
        name: String,
        /// Where and for how long.
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Adds a certificate to the revocation list DIR/crl.pem, for the setting tls.crl.
    #[command(after_help = "Example:\n  quipu cert revoke certs/user-ana/tls.crt")]
    Revoke {
        /// The certificate.
        #[arg(required_unless_present = "serial", conflicts_with = "serial")]
        file: Option<PathBuf>,
        /// Its serial number instead, as the audit log shows it.
        #[arg(long, value_name = "HEX")]
        serial: Option<String>,
        /// The CA.
        #[command(flatten)]
        ca: CaDir,
    },
    /// Shows the names, the dates and the usages of the certificates in a file.
    #[command(after_help = "Example:\n  quipu cert show certs/node-2/tls.crt")]
    Show {
        /// A PEM file.
        file: PathBuf,
    },
    /// Checks a node's TLS files in the same way as its start does.
    ///
    /// Run it as the node's user.
    #[command(
        after_help = "Example:\n  sudo -u quipu quipu cert check --config /etc/quipu/quipu.toml"
    )]
    Check(ServeArgs),
}

/// `quipu role …`.
#[derive(Debug, Subcommand)]
pub enum RoleVerb {
    /// Creates a role, or replaces all its rules.
    ///
    /// A rule is ACTION:NAME, where NAME is exact or ends in *. Actions on topics: describe,
    /// publish, subscribe, create, alter, delete. On stores: request:STORE/SUBJECT. On groups:
    /// join, reset, forget. On the cluster, without a name: inspect, operate, backup, govern.
    #[command(
        after_help = "Examples:\n  quipu role set sms --allow subscribe:fees --allow join:sms\n  \
        quipu role set clerk --allow 'publish:court.*' --deny publish:court.sealed"
    )]
    Set {
        /// Name of the role.
        name: String,
        /// A rule that allows an action; may be repeated.
        #[arg(long, value_name = "RULE")]
        allow: Vec<String>,
        /// A rule that denies an action, even if another role allows it; may be repeated.
        #[arg(long, value_name = "RULE")]
        deny: Vec<String>,
    },
    /// Lists the roles with their rules.
    #[command(alias = "ls")]
    List,
    /// Deletes a role, and removes it from all users.
    ///
    /// Fails if it has deny rules and is in use.
    Delete(Deletion),
}

/// A role or a user to delete.
#[derive(Debug, Args)]
pub struct Deletion {
    /// Its name.
    pub name: String,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

/// The roles of a user or a user group.
#[derive(Debug, Args)]
pub struct Roles {
    /// A role; may be repeated. Built in: admin, operator, viewer, auditor.
    #[arg(long, value_name = "ROLE")]
    pub role: Vec<String>,
}

/// `quipu user …`.
#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Creates a user, or replaces all its roles.
    #[command(after_help = "Example:\n  quipu user set sms-service --role sms")]
    Set {
        /// Name of the user.
        name: String,
        /// Its roles.
        #[command(flatten)]
        roles: Roles,
    },
    /// Lists the users with their roles.
    #[command(alias = "ls")]
    List,
    /// Rejects a user's tokens, JWTs and certificates, and ends its open streams.
    Disable {
        /// Name of the user.
        name: String,
    },
    /// Accepts the credentials of a disabled user again.
    Enable {
        /// Name of the user.
        name: String,
    },
    /// Deletes a user and revokes its tokens.
    ///
    /// Its certificate still logs in, but has no rights. Fails if the user is disabled.
    Delete(Deletion),
}

/// `quipu token …`.
#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Creates an API token and prints it. It cannot be shown again.
    #[command(
        after_help = "Example:\n  quipu token create --user sms-service --valid-for 90d > sms.token"
    )]
    Create {
        /// The user that the token authenticates. Default: the caller.
        #[arg(long)]
        user: Option<String>,
        /// How long the token is valid. Default: it does not expire. A token for the caller expires
        /// no later than the caller's credential.
        #[arg(long, value_name = "DURATION")]
        valid_for: Option<String>,
        /// Limit the token to what this rule includes; may be repeated.
        #[arg(long, value_name = "RULE")]
        scope: Vec<String>,
    },
    /// Lists the caller's tokens, or all tokens if the caller has govern.
    #[command(alias = "ls")]
    List,
    /// Revokes a token, and ends its open streams.
    Revoke {
        /// The token's id, from `quipu token list`.
        id: String,
    },
}

/// `quipu access …`.
#[derive(Debug, Subcommand)]
pub enum AccessVerb {
    /// Shows the identity with which this client is logged in.
    Whoami,
    /// Creates a browser token and prints it.
    ///
    /// It has this client's rights, and expires after 12 hours or with this client's credential.
    Login,
    /// Shows whether the rules give a permission, and which rule decides.
    ///
    /// Exits with code 4 if the permission is denied.
    #[command(after_help = "Examples:\n  quipu access test --user sms-service publish:fees\n  \
        quipu access test --user corp/ana --user-group corp/clerks publish:fees")]
    Test {
        /// ACTION:NAME, or an action on the cluster.
        permission: String,
        /// The user to test. Default: the caller.
        #[arg(long)]
        user: Option<String>,
        /// Assume that the user's JWT lists this group, such as corp/clerks; may be repeated.
        #[arg(long, value_name = "NAME", requires = "user")]
        user_group: Vec<String>,
        /// Assume that the user's JWT has this tenant.
        #[arg(long, requires = "user")]
        tenant: Option<String>,
    },
    /// Lists what each node has denied since it started.
    ///
    /// With auth.client = accept, lists what it would have denied.
    #[command(after_help = "Example:\n  quipu access denied --since 1h")]
    Denied {
        /// Only denials from this time on: an age (30m, 7d), a date in UTC (2026-11-01) or a time
        /// (2026-11-01T09:00Z).
        #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
        since: Option<String>,
    },
}
