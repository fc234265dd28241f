//! Recognizes secrets by their form, so that every test checks for leaks without listing its own.

use std::path::Path;

use anyhow::{Result, bail};

/// Checks that a text has no API token, browser token, JWT or private key.
///
/// # Errors
/// Names `place`, and shows the line with the secret.
pub fn check(place: &str, text: &str) -> Result<()> {
    let tokens = text.match_indices("qt_").filter(|(at, _)| starts_with_token(&text[*at..]));
    let jwts = text.match_indices("eyJ").filter(|(at, _)| starts_with_jwt(&text[*at..]));
    let keys = text.match_indices("PRIVATE KEY-----");
    if let Some((at, _)) = tokens.chain(jwts).chain(keys).next() {
        let start = text[..at].rfind('\n').map_or(0, |end| end + 1);
        bail!("{place} has a secret: {}", text[start..].lines().next().unwrap_or_default());
    }
    Ok(())
}

/// Checks the log, which includes panics, and the audit files of the node in this directory.
pub(crate) fn check_node(dir: &Path) -> Result<()> {
    let audit = std::fs::read_dir(dir.join("data/audit")).into_iter().flatten().flatten();
    for path in audit.map(|entry| entry.path()).chain([dir.join("log")]) {
        // A node that still runs may have just deleted the file.
        let bytes = std::fs::read(&path).unwrap_or_default();
        check(&path.display().to_string(), &String::from_utf8_lossy(&bytes))?;
    }
    Ok(())
}

/// `qt_ID_SECRET`, with at least half of the secret.
fn starts_with_token(text: &str) -> bool {
    let is_hex =
        |part: Option<&str>| part.is_some_and(|it| it.bytes().all(|b| b.is_ascii_hexdigit()));
    is_hex(text.get(3..19)) && text.get(19..20) == Some("_") && is_hex(text.get(20..52))
}

/// Three parts in base64url, of which the last is long enough for a signature.
fn starts_with_jwt(text: &str) -> bool {
    let is_part = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_' | '.');
    let word = text.split(|it| !is_part(it)).next().unwrap_or_default();
    word.split('.').nth(2).is_some_and(|signature| signature.len() >= 40)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_found_by_their_form_and_their_public_parts_are_not() {
        let token = format!("qt_{}_{}_0badf00d", "1f".repeat(8), "2e".repeat(32));
        let jwt = format!("eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhIn0.{}", "s-_G".repeat(20));
        for secret in [&*token, &jwt, "-----BEGIN EC PRIVATE KEY-----"] {
            let error =
                check("log", &format!("first\nheader=\"Bearer {secret}\"\nlast")).unwrap_err();
            assert!(error.to_string().starts_with("log has a secret: header="), "{error}");
        }
        for harmless in [&token[..20], "qt_ID_SECRET_CHECKSUM", "qt_é", "keyJoined.a.b", ""] {
            check("log", harmless).unwrap();
        }
    }

    #[test]
    #[should_panic(expected = "has a secret")]
    fn a_cluster_with_a_secret_in_an_audit_file_fails_its_test() {
        let cluster = crate::Cluster::prepare(crate::ClusterOptions::default()).unwrap();
        let audit = cluster.nodes()[1].dir().join("data/audit");
        std::fs::create_dir_all(&audit).unwrap();
        std::fs::write(audit.join("1.jsonl"), "-----BEGIN PRIVATE KEY-----").unwrap();
        cluster.end();
    }
}
