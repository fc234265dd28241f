//! Bootstrap addresses, at which a client first contacts a cluster: `quipu://host:port,host:port`,
//! or `quipus://…` for TLS.

use std::fmt;
use std::str::FromStr;

/// The default port.
const PORT_DEFAULT: u16 = 9192;

/// Addresses of a cluster's nodes. It is enough that one of them responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    addresses: Vec<String>,
    uses_tls: Option<bool>,
}

/// The error for a text that is not a valid list of addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a list of servers: {reason}; write quipu://host:port,host:port")]
pub struct InvalidBootstrap {
    text: String,
    reason: String,
}

impl Bootstrap {
    /// The addresses as `host:port`, in the order given.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Whether the scheme is `quipus://` or `quipu://`. Without a scheme, a client uses TLS if it has
    /// a CA or a certificate.
    #[must_use]
    pub const fn uses_tls(&self) -> Option<bool> {
        self.uses_tls
    }
}

impl FromStr for Bootstrap {
    type Err = InvalidBootstrap;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |reason: String| InvalidBootstrap { text: text.to_owned(), reason };
        let (uses_tls, list) = match text.trim().split_once("://") {
            Some(("quipu" | "http", list)) => (Some(false), list.trim_end_matches('/')),
            Some(("quipus" | "https", list)) => (Some(true), list.trim_end_matches('/')),
            Some((scheme, _)) => return Err(invalid(format!("scheme {scheme:?} is unknown"))),
            None => (None, text.trim()),
        };

        let addresses = list
            .split(',')
            .map(|item| parse_address(item.trim()))
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;
        Ok(Self { addresses, uses_tls })
    }
}

impl fmt::Display for Bootstrap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.uses_tls {
            Some(true) => "quipus://",
            Some(false) => "quipu://",
            None => "",
        };
        write!(f, "{scheme}{}", self.addresses.join(","))
    }
}

/// Parses one `host[:port]`, adding the default port if there is none.
fn parse_address(item: &str) -> Result<String, String> {
    if item.matches(':').count() > 1 && !item.starts_with('[') {
        if let Some((host, port)) = item.rsplit_once(':')
            && host.parse::<std::net::Ipv6Addr>().is_ok()
            && port.parse::<u16>().is_ok()
        {
            return Err(format!("write the IPv6 address as [{host}]:{port}"));
        }
        return Err(format!("write the IPv6 address as [{item}]:{PORT_DEFAULT}"));
    }

    let (host, port) = match item.rsplit_once(':') {
        // The colons inside an IPv6 address do not separate a port.
        Some((host, port_text)) if !item.ends_with(']') => match port_text.parse::<u16>() {
            Ok(0) | Err(_) => return Err(format!("{port_text:?} is not a port")),
            Ok(port) => (host, port),
        },
        _ => (item, PORT_DEFAULT),
    };

    if host.is_empty() {
        return Err("a host is empty".to_owned());
    }
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    if host.contains(|c: char| c.is_whitespace() || matches!(c, '/' | '@' | '?' | '#'))
        || (host.contains([':', '[', ']']) && !is_bracketed)
    {
        return Err(format!("{host:?} is not a host"));
    }

    Ok(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_with_and_without_scheme_and_port() {
        let cases = [
            ("quipu://a:1,b:2", vec!["a:1", "b:2"]),
            ("quipu://a", vec!["a:9192"]),
            (" a:1 , b ", vec!["a:1", "b:9192"]),
            ("quipu://[::1]:7,[::2]/", vec!["[::1]:7", "[::2]:9192"]),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse::<Bootstrap>().expect(text).addresses(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_list_is_named() {
        let cases = [
            ("", "a host is empty"),
            ("quipu://a:1,,b", "a host is empty"),
            ("kafka://a:1", "scheme \"kafka\" is unknown"),
            ("a:0", "\"0\" is not a port"),
            ("a:http", "\"http\" is not a port"),
            ("::1", "write the IPv6 address as [::1]:9192"),
            ("::1:9340", "write the IPv6 address as [::1]:9340"),
            ("fe80::abcd", "write the IPv6 address as [fe80::abcd]:9192"),
            ("a:1]", "\"a:1]\" is not a host"),
            ("a b:1", "\"a b\" is not a host"),
        ];
        for (text, reason) in cases {
            let refused = text.parse::<Bootstrap>().expect_err(text).to_string();
            assert!(refused.contains(reason), "{text}: {refused}");
        }
    }
}
