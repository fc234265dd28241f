//! SaslHandshake and SaslAuthenticate: the login of a connection (KIP-43, KIP-152).

use bytes::Bytes;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Chooses a mechanism. After version 0, the login follows in frames without a header.
    SaslHandshakeRequest {
        mechanism: String,
    }

    /// The mechanisms that the node supports.
    SaslHandshakeResponse {
        error_code: KafkaError,
        mechanisms: Vec<String>,
    }

    /// A message of the mechanism. It contains a secret, so never log it.
    SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    /// The result of the login.
    SaslAuthenticateResponse {
        error_code: KafkaError,
        error_message: Option<String>,
        auth_bytes: Bytes,
        /// When the client must log in again on this connection (KIP-368); 0 for never.
        session_lifetime_ms: i64 [first 1],
    }
}
