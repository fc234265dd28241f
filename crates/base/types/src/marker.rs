//! The fragments of error and health messages that programs match on.
//!
//! A peer's rejection, a node's health problems and TLS failures travel as plain text. The code that
//! writes such a message and the code that acts on it use the same constant from this module. No
//! other code may depend on the text of a message.

/// The target of the log lines that no filter removes: fatal errors, changes of the filter, and the
/// heads of the audit log.
pub const LOG_ALWAYS: &str = "node";

/// Parts of the message with which a node rejects a peer. Nodes of other releases match them, so
/// their values must never change.
pub mod rejection {
    /// Prefix: the sender addressed another node, or is not the node that it claims to be.
    pub const WRONG_NODE: &str = "WRONG_NODE";
    /// Prefix: the sender belongs to another cluster.
    pub const WRONG_CLUSTER: &str = "WRONG_CLUSTER";
    /// Prefix: the sender may not make this request.
    pub const NOT_ALLOWED: &str = "NOT_ALLOWED";
    /// Prefix: another process runs with the sender's node id and data directory.
    pub const DUPLICATE_NODE: &str = "DUPLICATE_NODE";
    /// Prefix: the sender has connected to itself.
    pub const SAME_PROCESS: &str = "SAME_PROCESS";
    /// How releases before 0.2 report [`DUPLICATE_NODE`].
    pub const DUPLICATE_NODE_BEFORE_0_2: &str = "two nodes claim to be node";
    /// Marks a rejection that is not the sender's fault: a different node than expected is
    /// listening at the address.
    pub const WRONG_ADDRESS: &str = "check the addresses";
    /// Marks a rejection as temporary when it appears in the message.
    pub const TRY_AGAIN: &str = "try again";
    /// Marks the rejection by a process that does not act as any node yet.
    pub const NOT_JOINED: &str = "has not joined the cluster yet";
    /// Marks the rejection of a sender that is no longer a member of the cluster.
    pub const REMOVED: &str = "was removed from the cluster";
}

/// Parts of the messages for connections that fail because of TLS settings. These messages reach
/// the client as the text of an HTTP/2 frame or of a gRPC status.
pub mod tls {
    /// Prefix: the handshake failed, or the server rejected the client's certificate.
    pub const HANDSHAKE: &str = "TLS handshake";
    /// A port's response to a client without TLS. Clients of other releases match it.
    pub const REQUIRED: &str =
        "this port requires TLS: connect with quipus:// and the CA of the cluster";
    /// Prefix: the client uses TLS, but the server does not.
    pub const NOT_OFFERED: &str = "the server does not use TLS";
    /// Prefix: the client refuses to send its token in plain text.
    pub const TOKEN_EXPOSED: &str = "the token would cross the network without TLS";
    /// All of the above.
    pub const ALL: [&str; 4] = [HANDSHAKE, REQUIRED, NOT_OFFERED, TOKEN_EXPOSED];
}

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

#[cfg(test)]
mod tests {
    use super::rejection::*;

    /// The test compares a checksum instead of the strings, so that a search and replace cannot
    /// change the markers and the expected value together.
    #[test]
    fn the_markers_that_other_releases_match_never_change() {
        let prefixes = [WRONG_NODE, WRONG_CLUSTER, NOT_ALLOWED, DUPLICATE_NODE, SAME_PROCESS];
        let all = prefixes.concat() + DUPLICATE_NODE_BEFORE_0_2 + WRONG_ADDRESS + TRY_AGAIN;
        assert_eq!(crc32c::crc32c(all.as_bytes()), 0xED2B_A559);
        assert_eq!(crc32c::crc32c(REMOVED.as_bytes()), 0xD480_58E6);
    }
}
