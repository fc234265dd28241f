//! Tokens that were pasted into a search box. The script removes the secret before it is sent.
//! This module does the same for links, and for browsers without the script.

const PREFIX: &str = "qt_";
const ID_DIGITS: usize = 16;
/// The parameters of search boxes. Others may name a key, which must stay as it is.
const SEARCHES: [&str; 7] = ["q", "id", "principal", "action", "target", "user", "permission"];

/// The id of the first token in a text.
pub(crate) fn token_id(text: &str) -> Option<&str> {
    text.split(PREFIX).skip(1).find_map(leading_id)
}

fn leading_id(text: &str) -> Option<&str> {
    text.get(..ID_DIGITS).filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// A query string whose tokens are cut to `qt_ID_`. `None` if it has no secret.
pub(crate) fn cleaned(query: &str) -> Option<String> {
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, _)) if SEARCHES.contains(&name) => without_secrets(pair),
        _ => pair.to_owned(),
    });
    let cleaned = Vec::from_iter(pairs).join("&");
    (cleaned != query).then_some(cleaned)
}

fn without_secrets(text: &str) -> String {
    let parts = text.split(PREFIX).map(|part| match part.split_once('_') {
        Some((id, secret)) if leading_id(part) == Some(id) => {
            let rest = secret.trim_start_matches(|it: char| it.is_ascii_hexdigit() || it == '_');
            format!("{id}_{rest}")
        }
        _ => part.to_owned(),
    });
    Vec::from_iter(parts).join(PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_in_searches_are_removed() {
        let expand = |text: &str| text.replace("ID", "0123456789abcdef");
        for (query, expected) in [
            ("q=qt_ID_2e2e_0b&page=2", Some("q=qt_ID_&page=2")),
            ("id=Bearer+qt_ID_2e+%22qt_ID_2e%22", Some("id=Bearer+qt_ID_+%22qt_ID_%22")),
            ("q=qt_ID_", None),
            ("q=qt_fees_2&id=ID_2e", None),
            ("key=qt_ID_2e", None),
        ] {
            assert_eq!(cleaned(&expand(query)), expected.map(expand), "{query}");
        }
    }
}
