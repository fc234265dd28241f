//! Access control as pure functions: principals, credentials, rules, and the decision whether a
//! principal may perform an action.
//!
//! - Must not know: clocks, sockets, TLS, how the [`Directory`] is replicated.
//! - Invariants: the same input gives the same verdict; a deny rule wins over every allow rule;
//!   without a rule the verdict is "denied"; nothing that is stored of a token suffices to log in.
//! - Source: `docs/adr/2026-12-26-tls-and-access-control.md`.
//! - Start reading at [`Grants::judge`].

mod action;
mod certificate_names;
mod claims;
mod directory;
mod error;
mod grants;
mod issuer;
mod jwt;
mod key_set;
mod principal;
mod quota;
mod role;
mod rule;
mod scram;
#[cfg(test)]
mod tests;
mod token;

pub use action::{Action, Permission};
pub use certificate_names::{CertificateNames, Names};
pub use claims::Claims;
pub use directory::holders::{Holder, Holders};
pub use directory::{Change, Directory, User};
pub use error::{AccessError, InvalidAccess, TOKEN_CHANGES_PER_MINUTE};
pub use grants::{Grants, Verdict};
pub use issuer::Issuer;
pub use jwt::{InvalidJwt, Jwt, VerifiedJwt};
pub use key_set::{Algorithm, KeySet};
pub use principal::Principal;
pub use quota::{Bucket, Limit, Quota, QuotaTarget, Quotas};
pub use role::{BUILT_IN_ROLES, Role};
pub use rule::Rule;
pub use scram::{ScramChallenge, ScramHash, ScramKeys, ScramProof};
pub use token::{Creator, Digest, Parent, Token, TokenId, TokenRecord};
