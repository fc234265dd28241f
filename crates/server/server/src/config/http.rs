//! The settings `http.*` and `console.*`. Parsing reads no file; `crate::security` checks them.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use super::layers::ConfigError;
use super::parse::check_reachable;
use super::reader::Reader;
use super::security::{SecretSource, contradiction};
use super::setting::find;

/// Enough for the namespace and the release of a Helm chart.
const NAME_CHARS_MAX: usize = 128;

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
    /// The cluster's name in the console. `None` if no setting distinguishes this cluster.
    pub name: Option<String>,
    /// One of the words of `console.color`.
    pub color: &'static str,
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
            url: reader.parse("http.url", |text| {
                if text.is_empty() { Ok(None) } else { parse_url(text).map(Some) }
            })?,
            origins: reader
                .parse("http.origins", |list| items(list).map(parse_origin).collect())?,
            node_addresses: reader.parse("http.node-addresses", |list| {
                items(list).map(parse_node_address).collect()
            })?,
            name: parse_name(reader)?,
            color: reader.one_of("console.color")?,
            is_read_only: reader.boolean("console.read-only")?,
            oidc: parse_oidc(reader)?,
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
        let (_scheme, rest) = self.url.as_ref()?.split_once("://")?;
        rest.split('/').next()
    }
}

fn parse_name(reader: &Reader<'_>) -> Result<Option<String>, ConfigError> {
    let name = reader.parse("console.name", |text| {
        if text.chars().count() > NAME_CHARS_MAX || text.contains(char::is_control) {
            return Err(format!("use at most {NAME_CHARS_MAX} printable characters"));
        }
        Ok(text.trim().to_owned())
    })?;
    if !name.is_empty() {
        return Ok(Some(name));
    }

    let cluster = reader.text("cluster.name")?;
    let setting = find("cluster.name").expect("the key is in the table of settings");
    let is_chosen = setting.default != Some(cluster.as_str());
    Ok(is_chosen.then_some(cluster))
}

fn parse_oidc(reader: &Reader<'_>) -> Result<Option<OidcConfig>, ConfigError> {
    let config = OidcConfig {
        issuer: reader.parse("console.oidc-issuer", parse_issuer)?,
        client_id: reader.text("console.oidc-client-id")?,
        client_secret: reader.secret("console.oidc-client-secret")?,
        scopes: reader.parse("console.oidc-scopes", parse_scopes)?,
        ca: reader.path("console.oidc-ca")?,
    };

    let has_issuer = !config.issuer.is_empty();
    let has_client_id = !config.client_id.is_empty();
    if has_issuer && has_client_id {
        return Ok(Some(config));
    }
    if has_issuer || has_client_id || config.client_secret.is_some() || config.ca.is_some() {
        return contradiction(
            "the login with a provider needs console.oidc-issuer and console.oidc-client-id: set \
             both, or remove all console.oidc-* settings",
        );
    }
    Ok(None)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|item| !item.is_empty())
}

fn parse_node_address(item: &str) -> Result<(String, String), String> {
    let (advertised, reached) =
        item.split_once('=').ok_or_else(|| format!("{item:?} is not host:port=host:port"))?;
    check_reachable(advertised)?;
    check_reachable(reached)?;
    Ok((advertised.to_owned(), reached.to_owned()))
}

fn parse_issuer(text: &str) -> Result<String, String> {
    let is_allowed = |it: u8| it.is_ascii_graphic() && !b"?#".contains(&it);
    let is_url =
        text.starts_with("https://") && text.bytes().all(is_allowed) && split_url(text).is_some();
    if is_url || text.is_empty() {
        Ok(text.to_owned())
    } else {
        Err("not https://HOST[:PORT][/PATH]: use the claim iss of the provider's tokens".to_owned())
    }
}

fn parse_scopes(list: &str) -> Result<String, String> {
    let scopes = Vec::from_iter(items(list));
    if !scopes.contains(&"openid") {
        return Err("add the scope openid, without which there is no ID token".to_owned());
    }
    Ok(scopes.join(" "))
}

fn parse_url(text: &str) -> Result<String, String> {
    let (origin, path) = split_url(text)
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

fn parse_origin(text: &str) -> Result<String, String> {
    match split_url(text) {
        Some((origin, "")) => Ok(origin),
        _ => Err(format!("{text:?} is not http(s)://HOST[:PORT], without a path or a wildcard")),
    }
}

/// The origin of a URL as browsers send it (RFC 6454 §6.2), and its path without final slashes.
fn split_url(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let default_port = match scheme.as_str() {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };

    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    // The colons inside the brackets of an IPv6 address do not begin a port.
    let (host, port) = if !authority.ends_with(']')
        && let Some((host, port)) = authority.rsplit_once(':')
    {
        (host, port.parse::<NonZeroU16>().ok()?.get())
    } else {
        (authority, default_port)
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
        assert_eq!(parse_url("HTTPS://Q.Example:443/Ops/q/").unwrap(), "https://q.example/Ops/q");
        assert_eq!(parse_origin("http://q.example:443/").unwrap(), "http://q.example:443");
        assert_eq!(parse_origin("http://[0:0::1]").unwrap(), "http://[::1]");
        assert_eq!(parse_origin("http://[::1]:3000").unwrap(), "http://[::1]:3000");
    }

    #[test]
    fn a_url_that_would_change_the_meaning_of_a_link_is_rejected() {
        for rest in
            ["", "u@h", "h:0", "h:65536", "[h]", "é", "h?a", "h/a#b", "h//a", "h/../a", "h/a\"b"]
        {
            assert!(parse_url(&format!("https://{rest}")).is_err(), "{rest}");
        }
        assert!(parse_url("javascript://h").is_err());
    }
}
