//! The settings `http.*` and `console.*`. Parsing reads no file; `crate::security` checks them.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use super::layers::ConfigError;
use super::parse::check_reachable;
use super::reader::Reader;
use super::security::{SecretSource, contradiction};

/// The HTTP API and the console.
#[derive(Clone, Debug, Default)]
pub struct HttpConfig {
    /// The public URL, with scheme and host in lower case, and without a default port or a final
    /// slash. Its path has only unreserved characters and `/`.
    pub url: Option<String>,
    /// The origins that may call `/v1`, as browsers send them.
    pub origins: Vec<String>,
    /// Where this node reaches the client ports of nodes, by their advertised addresses.
    pub node_addresses: BTreeMap<String, String>,
    /// Whether the console refuses changes.
    pub is_read_only: bool,
    /// The login with an identity provider. It implies that `url` is set.
    pub oidc: Option<OidcConfig>,
}

/// The console's registration at an OpenID provider.
#[derive(Clone, Debug)]
pub struct OidcConfig {
    /// The provider's URL, exactly as it was set, because it is compared with the claim `iss`.
    pub issuer: String,
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<SecretSource>,
    /// Separated by spaces, and including `openid`.
    pub scopes: String,
    /// A PEM file with the provider's CAs. `None` trusts those of the system.
    pub ca: Option<PathBuf>,
}

impl HttpConfig {
    pub(super) fn parse(reader: &Reader<'_>) -> Result<Self, ConfigError> {
        let config = Self {
            url: reader.parse("http.url", |it| (!it.is_empty()).then(|| url(it)).transpose())?,
            origins: reader.parse("http.origins", |list| items(list).map(origin).collect())?,
            node_addresses: reader
                .parse("http.node-addresses", |list| items(list).map(node_address).collect())?,
            is_read_only: reader.boolean("console.read-only")?,
            oidc: oidc(reader)?,
        };
        if config.oidc.is_some() && config.url.is_none() {
            return contradiction(
                "console.oidc-issuer needs http.url, to which the provider redirects after a login",
            );
        }
        Ok(config)
    }

    /// The host of `url`, with its port.
    pub(super) fn host(&self) -> Option<&str> {
        self.url.as_ref()?.split('/').nth(2)
    }
}

fn oidc(reader: &Reader<'_>) -> Result<Option<OidcConfig>, ConfigError> {
    let config = OidcConfig {
        issuer: reader.parse("console.oidc-issuer", issuer)?,
        client_id: reader.text("console.oidc-client-id")?,
        client_secret: reader.secret("console.oidc-client-secret")?,
        scopes: reader.parse("console.oidc-scopes", scopes)?,
        ca: reader.path("console.oidc-ca")?,
    };
    match (config.issuer.is_empty(), config.client_id.is_empty()) {
        (false, false) => Ok(Some(config)),
        (true, true) if config.client_secret.is_none() && config.ca.is_none() => Ok(None),
        _ => contradiction(
            "the login with a provider needs console.oidc-issuer and console.oidc-client-id: set \
             both, or remove all console.oidc-* settings",
        ),
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|item| !item.is_empty())
}

fn node_address(item: &str) -> Result<(String, String), String> {
    let (advertised, reached) =
        item.split_once('=').ok_or_else(|| format!("{item:?} is not host:port=host:port"))?;
    check_reachable(advertised)?;
    check_reachable(reached)?;
    Ok((advertised.to_owned(), reached.to_owned()))
}

fn issuer(text: &str) -> Result<String, String> {
    let is_allowed = |it: u8| it.is_ascii_graphic() && !b"?#".contains(&it);
    let is_url =
        text.starts_with("https://") && text.bytes().all(is_allowed) && split(text).is_some();
    if is_url || text.is_empty() {
        Ok(text.to_owned())
    } else {
        Err("not https://HOST[:PORT][/PATH]: use the claim iss of the provider's tokens".to_owned())
    }
}

fn scopes(list: &str) -> Result<String, String> {
    let scopes = Vec::from_iter(items(list));
    if !scopes.contains(&"openid") {
        return Err("add the scope openid, without which there is no ID token".to_owned());
    }
    Ok(scopes.join(" "))
}

fn url(text: &str) -> Result<String, String> {
    let (origin, path) = split(text)
        .ok_or("not http(s)://HOST[:PORT][/PATH], for example https://quipu.example.org")?;
    // The path begins every link, and browsers would read a link that begins with `//` as a host.
    let is_plain = |segment: &str| is_unreserved(segment) && segment != "." && segment != "..";
    if !path.split('/').skip(1).all(is_plain) {
        let rule =
            "each segment of the path must consist of A-Z a-z 0-9 - . _ ~, and not be . or ..";
        return Err(rule.to_owned());
    }
    Ok(origin + path)
}

fn origin(text: &str) -> Result<String, String> {
    match split(text) {
        Some((origin, "")) => Ok(origin),
        _ => Err(format!("{text:?} is not http(s)://HOST[:PORT], without a path or a wildcard")),
    }
}

/// The origin of a URL as browsers send it (RFC 6454 §6.2), and its path without final slashes.
fn split(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let (scheme, default_port) =
        [("http", 80), ("https", 443)].into_iter().find(|it| it.0.eq_ignore_ascii_case(scheme))?;

    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().ok().filter(|port| *port > 0)?),
        None => (authority, default_port),
    };
    let host = match host.strip_prefix('[') {
        Some(rest) => format!("[{}]", rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
        None if is_unreserved(host) => host.to_ascii_lowercase(),
        None => return None,
    };

    let port = if port == default_port { String::new() } else { format!(":{port}") };
    Some((format!("{scheme}://{host}{port}"), path.trim_end_matches('/')))
}

fn is_unreserved(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._~".contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_origins_get_the_form_that_browsers_send() {
        assert_eq!(url("HTTPS://Q.Example:443/Ops/q/").unwrap(), "https://q.example/Ops/q");
        assert_eq!(origin("http://q.example:443/").unwrap(), "http://q.example:443");
        assert_eq!(origin("http://[0:0::1]").unwrap(), "http://[::1]");
        assert_eq!(origin("http://[::1]:3000").unwrap(), "http://[::1]:3000");
    }

    #[test]
    fn a_url_that_would_change_the_meaning_of_a_link_is_rejected() {
        for rest in
            ["", "u@h", "h:0", "h:65536", "[h]", "é", "h?a", "h/a#b", "h//a", "h/../a", "h/a\"b"]
        {
            assert!(url(&format!("https://{rest}")).is_err(), "{rest}");
        }
        assert!(url("javascript://h").is_err());
    }
}
