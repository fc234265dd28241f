//! The fragments of error and health messages that programs match on.
//!
//! A peer's rejection, a node's health problems and TLS failures travel as plain text. The code that
//! writes such a message and the code that acts on it use the same constant from this module. No
//! other code may depend on the text of a message.

/// The target of the log lines that no filter removes: fatal errors, changes of the filter, and the
/// heads of the audit log.
pub const LOG_ALWAYS: &str = "node";

/// The request header in which a gateway names the IP address of its own client. Nodes record it in
/// the audit log, and decide nothing by it.
pub const CLAIMED_ADDRESS: &str = "quipu-claimed-address";

/// How a node reports the lifetime of a token to a client. Clients of other releases match these
/// values, so they must never change.
pub mod credential {
    /// The response header with the milliseconds for which the node still accepts the call's token.
    pub const EXPIRES_IN_HEADER: &str = "quipu-token-expires-in-ms";
    /// The field of a `CREDENTIAL_EXPIRED` error that has its cause.
    pub const REASON_FIELD: &str = "reason";
    /// The cause if the credential has reached the end of its lifetime.
    pub const EXPIRED: &str = "expired";
}
