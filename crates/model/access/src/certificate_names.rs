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
    user_uri: String,
    mappings: Vec<Mapping>,
}

#[derive(Clone, Debug)]
struct Mapping {
    field: &'static str,
    pattern: Regex,
    template: String,
}

const FIELDS: [&str; 3] = ["cn:", "uri:", "dns:"];

impl CertificateNames {
    /// Parses a comma-separated list of mappings such as `cn:(.+) -> corp/$1`. The regular
    /// expression must match the whole name. The result must have a fixed prefix, so that an
    /// external CA cannot issue the name `admin`.
    ///
    /// # Errors
    /// Describes the first mapping that is invalid.
    pub fn new(cluster: &str, list: &str) -> Result<Self, String> {
        // A comma separates two mappings only if a field follows it. Other commas belong to a
        // regular expression.
        let mut items: Vec<String> = Vec::new();
        for piece in list.split(',').filter(|_| !list.trim().is_empty()) {
            match items.last_mut() {
                Some(item) if !FIELDS.iter().any(|field| piece.trim().starts_with(field)) => {
                    item.extend([",", piece]);
                }
                _ => items.push(piece.to_owned()),
            }
        }

        let parse =
            |item: &String| Mapping::parse(item.trim()).map_err(|why| format!("{item:?}: {why}"));
        let mappings = items.iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { user_uri: format!("spiffe://{cluster}/user/"), mappings })
    }

    /// Whether a mapping gives names with this prefix.
    #[must_use]
    pub fn has_prefix(&self, prefix: &str) -> bool {
        self.mappings.iter().any(|it| it.template.split('/').next() == Some(prefix))
    }

    /// The user that a certificate identifies, by the first mapping that matches.
    #[must_use]
    pub fn user(&self, names: Names<'_>) -> Option<Principal> {
        let own = names.uris.iter().find_map(|uri| uri.strip_prefix(&self.user_uri));
        match own {
            Some(name) if name.contains('/') => None,
            Some(name) => Principal::user(name).ok(),
            None => {
                let name = self.mappings.iter().find_map(|it| it.apply(names))?;
                Principal::user(&name).ok()
            }
        }
    }
}

impl Mapping {
    fn parse(text: &str) -> Result<Self, String> {
        let form =
            || "write cn:, uri: or dns:, then a regular expression, then -> PREFIX/$1".to_owned();
        let (source, template) = text.rsplit_once("->").ok_or_else(form)?;
        let field = FIELDS.into_iter().find(|field| source.starts_with(field)).ok_or_else(form)?;

        let source = source[field.len()..].trim();
        let template = template.trim();
        let has_prefix = |(prefix, _)| Principal::user(&format!("{prefix}/name")).is_ok();
        if !template.split_once('/').is_some_and(has_prefix) {
            return Err(
                "the result must start with a prefix such as corp/, but not node/ or rules/"
                    .to_owned(),
            );
        }

        // Parse it alone first, so that a stray parenthesis cannot escape the anchors.
        let pattern = Regex::new(source).and_then(|_| Regex::new(&format!("^(?:{source})$")));
        Ok(Self {
            field,
            pattern: pattern.map_err(|error| error.to_string())?,
            template: template.to_owned(),
        })
    }

    fn apply(&self, names: Names<'_>) -> Option<String> {
        let captures = match self.field {
            "cn:" => self.pattern.captures(names.common_name?),
            "uri:" => names.uris.iter().find_map(|name| self.pattern.captures(name)),
            _ => names.dns_names.iter().find_map(|name| self.pattern.captures(name)),
        };

        let mut user = String::new();
        captures?.expand(&self.template, &mut user);
        Some(user)
    }
}
