//! The defence of the HTTP ports against DNS rebinding. A web page can make its own host name resolve
//! to this machine and then read the responses, but the browser still sends that name as `Host`.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Top-level domains that the public DNS does not have. `svc` is that of Kubernetes.
const PRIVATE_DOMAINS: [&str; 5] = ["localhost", "localdomain", "local", "internal", "svc"];

/// The values of the header `Host` that an HTTP port accepts. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    names: Arc<[String]>,
    /// Whether `Host` is checked for all clients, and not only for those on a loopback address. It
    /// is off until the operator lists host names, because the node cannot know the names under
    /// which other machines reach it.
    checks_all_clients: bool,
}

impl Hosts {
    /// Parses a comma-separated list of host names, in which `*` stands for any name. `advertised`
    /// is the node's own `host:port`.
    ///
    /// # Errors
    /// Names the first item that is not a host name.
    pub fn new(list: &str, advertised: &str) -> Result<Self, String> {
        let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if let Some(item) = names.clone().find(|name| *name != "*" && !name.bytes().all(is_allowed))
        {
            return Err(format!("{item:?} is not a host name: omit the scheme and the port"));
        }
        let checks_all_clients = names.clone().next().is_some();
        Ok(Self { names: names.chain([advertised]).map(name_of).collect(), checks_all_clients })
    }

    /// Also accepts `host`, which may have a port.
    #[must_use]
    pub fn with(self, host: Option<&str>) -> Self {
        Self { names: self.names.iter().cloned().chain(host.map(name_of)).collect(), ..self }
    }

    /// A copy that checks `Host` for all clients, and not only for those on a loopback address. In
    /// a container, even a local browser's requests to a published port arrive from another
    /// address.
    #[must_use]
    pub fn strict(&self) -> Self {
        Self { checks_all_clients: true, ..self.clone() }
    }

    /// Checks the header of a request from `client`. Browsers never omit it.
    ///
    /// # Errors
    /// The message for a response with the status 421.
    pub fn check(&self, host: Option<&[u8]>, client: IpAddr) -> Result<(), String> {
        let Some(host) = host else { return Ok(()) };
        if !self.checks_all_clients && !client.to_canonical().is_loopback() {
            return Ok(());
        }

        let name = name_of(&String::from_utf8_lossy(host));
        let is_public =
            name.rsplit_once('.').is_some_and(|(_, domain)| !PRIVATE_DOMAINS.contains(&domain));
        let is_address = name.parse::<IpAddr>().is_ok()
            || name.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok();
        if !is_public || is_address || self.names.iter().any(|it| it == "*" || *it == name) {
            return Ok(());
        }
        Err(format!(
            "the Host {:?} is not a name of this node: use its IP address or localhost, or add the \
             name to the setting http.hosts",
            format!("{name:.255}")
        ))
    }
}

/// A host without its port and its final dot, in lower case.
fn name_of(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(list: &str, host: &str, client: [u8; 4]) -> bool {
        let hosts = Hosts::new(list, "quipu-1.example.org:9192").unwrap();
        hosts.check(Some(host.as_bytes()), client.into()).is_ok()
    }

    #[test]
    fn a_name_that_a_web_page_can_have_is_rejected_unless_it_is_listed() {
        let local = [127, 0, 0, 1];
        let remote = [10, 0, 0, 1];
        for host in ["localhost:8081", "127.0.0.1", "[::1]:80", "[::ffff:1.2.3.4]", "q.prod.svc"] {
            assert!(accepts("", host, local), "{host}");
        }
        assert!(accepts("", "Quipu-1.example.org.:8081", local));
        for host in ["evil.example", "evil.example.:80", "localhost.evil.example", "1.2.3.4.nip.io"]
        {
            assert!(!accepts("", host, local) && accepts("", host, remote), "{host}");
            assert!(!accepts("a.example", host, remote) && accepts("*", host, local), "{host}");
        }
        assert!(accepts("a.example, b.example", "b.example:1", remote));
        assert!(Hosts::default().strict().check(Some(b"evil.example"), remote.into()).is_err());
        assert!(Hosts::new("http://a.example", "").is_err());
    }
}
