//! The arguments of `quipu issuer` and `quipu user-group`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{Deletion, Roles};

/// `quipu issuer …`.
#[derive(Debug, Subcommand)]
pub enum IssuerVerb {
    /// Creates an issuer, or changes it.
    ///
    /// Repeat the settings that stay the same. After a change, the clients that use its JWTs log in
    /// again.
    #[command(after_help = "A CLAIM is the name of a claim, or a JSON pointer such as \
        /realm_access/roles.\n\nExample:\n  \
        quipu issuer set corp --iss https://login.example.org/realms/court --audience quipu")]
    Set(Box<IssuerArgs>),
    /// Lists the issuers. With -o json, shows all their settings.
    #[command(alias = "ls")]
    List,
    /// Rejects all JWTs of an issuer, and ends their streams.
    ///
    /// Its users and user groups are kept.
    Suspend {
        /// Name of the issuer.
        name: String,
    },
    /// Accepts the JWTs of a suspended issuer again, with newly fetched keys.
    Resume {
        /// Name of the issuer.
        name: String,
    },
    /// Makes every node discard the keys of an issuer and fetch them now.
    ///
    /// The clients that use its JWTs log in again.
    Refresh {
        /// Name of the issuer.
        name: String,
    },
    /// Deletes an issuer with its user groups and users.
    ///
    /// Streams that use its JWTs are ended. A disabled user only loses its roles.
    Delete(Deletion),
}

/// `quipu issuer set`.
#[derive(Debug, Args)]
pub struct IssuerArgs {
    /// Name of the issuer, which is the prefix of its principals: corp gives corp/ana.
    pub name: String,
    /// The exact value of the claim iss in its JWTs.
    #[arg(long, value_name = "URL")]
    pub iss: String,
    /// The value that the claim aud must contain; may be repeated to accept several.
    #[arg(long, value_name = "AUD", required = true)]
    pub audience: Vec<String>,
    /// The https URL of its JSON Web Key Set. Default: found by OpenID discovery under --iss.
    #[arg(long, value_name = "URL")]
    pub keys_url: Option<String>,
    /// A file with its JSON Web Key Set, which is stored in the cluster instead of being fetched.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keys_url", "keys_ca", "keys_token_file"])]
    pub keys: Option<PathBuf>,
    /// A file with the CA of its HTTPS server, which is stored in the cluster. Default: the nodes'
    /// system CAs.
    #[arg(long, value_name = "FILE")]
    pub keys_ca: Option<PathBuf>,
    /// A file on each node with a JWT that is sent with requests for keys, as Kubernetes demands.
    #[arg(long, value_name = "PATH")]
    pub keys_token_file: Option<String>,
    /// An accepted algorithm; may be repeated. Default: all.
    #[arg(long, value_parser = ["RS256", "PS256", "ES256", "EdDSA"])]
    pub algorithm: Vec<String>,
    /// The claim with the principal's name. Default: sub.
    #[arg(long, value_name = "CLAIM")]
    pub name_claim: Option<String>,
    /// The claim with the user groups. Default: groups.
    #[arg(long, value_name = "CLAIM")]
    pub groups_claim: Option<String>,
    /// The claim with the value of {tenant} in rules. Default: its JWTs have no tenant.
    #[arg(long, value_name = "CLAIM")]
    pub tenant_claim: Option<String>,
    /// The claim with scopes such as publish:fees, which every JWT must then have. Default: scope,
    /// or else scp.
    #[arg(long, value_name = "CLAIM")]
    pub scope_claim: Option<String>,
    /// Reject JWTs that lack this claim, or this value in it; may be repeated.
    #[arg(long, value_name = "CLAIM[=VALUE]")]
    pub require_claim: Vec<String>,
    /// The client id of the console at this provider. An ID token for it can only be exchanged for a
    /// browser token, which lasts 8 hours.
    #[arg(long, value_name = "ID")]
    pub console_client: Option<String>,
    /// Let scopes with publish, request, subscribe and describe allow these actions without a role.
    /// By default, scopes only limit what roles allow.
    #[arg(long)]
    pub may_grant: bool,
    /// Return the settings that this command omits to their defaults. Without this flag, omitting a
    /// setting that the issuer has is an error.
    #[arg(long)]
    pub reset_omitted: bool,
}

/// `quipu user-group …`.
#[derive(Debug, Subcommand)]
pub enum UserGroupVerb {
    /// Creates a user group, or replaces all its roles.
    #[command(after_help = "Example:\n  quipu user-group set corp/clerks --role clerk")]
    Set {
        /// ISSUER/VALUE, where VALUE appears in the groups claim of the issuer's JWTs.
        name: String,
        /// Its roles.
        #[command(flatten)]
        roles: Roles,
    },
    /// Lists the user groups with their roles.
    #[command(alias = "ls")]
    List,
    /// Deletes a user group.
    ///
    /// Its members lose its roles, also on open streams. Fails if one of these roles has deny
    /// rules.
    Delete(Deletion),
}
