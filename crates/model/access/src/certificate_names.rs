//! Maps the names in a verified client certificate to a user.

use regex::Regex;

use crate::Principal;

/// The names in a certificate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Names<'a> {
    /// The subject's common name.
    pub common_name: Option<&'a str>,
    /// The URIs among the subject alternative names.
    pub uris: &'a [String],
    /// The DNS names among the subject alternative names.
    pub dns_names: &'a [String],
}

/// The mappings from certificates to users. `spiffe://CLUSTER/user/NAME` always maps to `NAME`.
#[derive(Clone, Debug)]
pub struct CertificateNames {
    user_uri_prefix: String,
    mappings: Vec<Mapping>,
}

#[derive(Clone, Debug)]
struct Mapping {
    field: Field,
    pattern: Regex,
    template: String,
}

/// The part of a certificate that a mapping reads.
#[derive(Clone, Copy, Debug)]
enum Field {
    CommonName,
    Uri,
    DnsName,
}

impl Field {
    /// Splits `FIELD:REST`. Returns `None` if the text does not start with a field.
    fn split(text: &str) -> Option<(Self, &str)> {
        let (label, rest) = text.split_once(':')?;
        let field = match label {
            "cn" => Self::CommonName,
            "uri" => Self::Uri,
            "dns" => Self::DnsName,
            _ => return None,
        };
        Some((field, rest))
    }
}

impl CertificateNames {
    /// Parses a comma-separated list of mappings such as `cn:(.+) -> corp/$1`. The regular
    /// expression must match the whole name. The result must have a fixed prefix, so that an
    /// external CA cannot issue the name `admin`.
    ///
    /// # Errors
    /// Describes the first mapping that is invalid.
    pub fn new(cluster: &str, list: &str) -> Result<Self, String> {
        let mut mappings = Vec::new();
        for item in split_list(list) {
            let mapping = Mapping::parse(item.trim()).map_err(|why| format!("{item:?}: {why}"))?;
            mappings.push(mapping);
        }
        Ok(Self { user_uri_prefix: format!("spiffe://{cluster}/user/"), mappings })
    }

    /// Whether a mapping gives names with this prefix.
    #[must_use]
    pub fn has_prefix(&self, prefix: &str) -> bool {
        self.mappings.iter().any(|it| it.template.split('/').next() == Some(prefix))
    }

    /// The user that a certificate identifies, by the first mapping that matches. A name that is
    /// not a valid user name identifies no user.
    #[must_use]
    pub fn user(&self, names: Names<'_>) -> Option<Principal> {
        let spiffe_name = names.uris.iter().find_map(|uri| uri.strip_prefix(&self.user_uri_prefix));
        match spiffe_name {
            Some(name) if name.contains('/') => None,
            Some(name) => Principal::user(name).ok(),
            None => {
                let name = self.mappings.iter().find_map(|mapping| mapping.apply(names))?;
                Principal::user(&name).ok()
            }
        }
    }
}

/// A comma separates two mappings only if a field follows it. Other commas belong to a regular
/// expression.
fn split_list(list: &str) -> Vec<String> {
    if list.trim().is_empty() {
        return Vec::new();
    }

    let mut items: Vec<String> = Vec::new();
    for piece in list.split(',') {
        let starts_mapping = Field::split(piece.trim()).is_some();
        match items.last_mut() {
            Some(item) if !starts_mapping => item.extend([",", piece]),
            _ => items.push(piece.to_owned()),
        }
    }
    items
}

impl Mapping {
    fn parse(text: &str) -> Result<Self, String> {
        let syntax_error =
            || "write cn:, uri: or dns:, then a regular expression, then -> PREFIX/$1".to_owned();
        let (source, template) = text.rsplit_once("->").ok_or_else(syntax_error)?;
        let (field, source) = Field::split(source).ok_or_else(syntax_error)?;

        let source = source.trim();
        let template = template.trim();
        // A prefix is valid if it gives a valid user name together with an ordinary name.
        let has_valid_prefix = template
            .split_once('/')
            .is_some_and(|(prefix, _)| Principal::user(&format!("{prefix}/name")).is_ok());
        if !has_valid_prefix {
            return Err(
                "the result must start with a prefix such as corp/, but not node/ or rules/"
                    .to_owned(),
            );
        }

        // Parse the expression alone first, so that a stray parenthesis cannot escape the anchors.
        Regex::new(source).map_err(|error| error.to_string())?;
        let pattern = Regex::new(&format!("^(?:{source})$")).map_err(|error| error.to_string())?;
        Ok(Self { field, pattern, template: template.to_owned() })
    }

    fn apply(&self, names: Names<'_>) -> Option<String> {
        let captures = match self.field {
            Field::CommonName => self.pattern.captures(names.common_name?),
            Field::Uri => names.uris.iter().find_map(|name| self.pattern.captures(name)),
            Field::DnsName => names.dns_names.iter().find_map(|name| self.pattern.captures(name)),
        };

        let mut user = String::new();
        captures?.expand(&self.template, &mut user);
        Some(user)
    }
}
