//! The address that a node advertises to Kafka clients.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// A host and a port at which clients can reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A host name or an IP address. An IPv6 address has no brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// Why a text cannot be advertised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    /// The host or the port is missing or invalid.
    #[error("{0:?} is not host:port")]
    Syntax(String),
    /// Clients cannot connect to a wildcard.
    #[error(
        "cannot advertise the wildcard address {0}: set the host:port that clients should connect to"
    )]
    Wildcard(String),
}

impl FromStr for Address {
    type Err = InvalidAddress;

    /// Parses `host:port`. `localhost` becomes `127.0.0.1`, because librdkafka would try `::1`
    /// first and report an error for each refused connection.
    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let syntax_error = || InvalidAddress::Syntax(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(syntax_error)?;
        let Ok(port @ 1..) = port.parse::<u16>() else { return Err(syntax_error()) };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);

        // Reject commas, which indicate a list of addresses. Also reject a host that has only
        // digits, because resolvers read it as an IP address.
        let is_name = host.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
            && !host.chars().all(|it| it.is_ascii_digit());
        if !is_name && host.parse::<IpAddr>().is_err() {
            return Err(syntax_error());
        }
        if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            return Err(InvalidAddress::Wildcard(text.to_owned()));
        }

        let host = if host == "localhost" { "127.0.0.1" } else { host };
        Ok(Self { host: host.to_owned(), port })
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_clients_can_connect_to_is_accepted() {
        let host = |text: &str| text.parse::<Address>().map(|address| address.host);
        assert_eq!(host("quipu:9092").unwrap(), "quipu");
        assert_eq!(host("localhost:9092").unwrap(), "127.0.0.1");
        assert_eq!(host("[::1]:9092").unwrap(), "::1");
        assert_eq!("[::1]:9092".parse::<Address>().unwrap().to_string(), "[::1]:9092");
        let from_kafka = ["PLAINTEXT://quipu:9092", "a:9092,b:9092"];
        for text in
            [":9092", "0:9092", "quipu", "quipu:0", "quipu:70000"].into_iter().chain(from_kafka)
        {
            assert_eq!(host(text), Err(InvalidAddress::Syntax(text.to_owned())));
        }
        for text in ["0.0.0.0:9092", "[::]:9092"] {
            assert_eq!(host(text), Err(InvalidAddress::Wildcard(text.to_owned())));
        }
    }
}
