//! The key that must be found in a request before the request is parsed.
//!
//! If it is the first key of an object, `serde_json` parses its value as JSON text, with a new limit
//! for the depth. A sender could so overflow the stack of every worker.

const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Checks JSON text without building its value. Other mistakes are left to the parser.
pub(crate) fn check_keys(mut json: &[u8]) -> Result<(), String> {
    while let Some(start) = json.iter().position(|&byte| byte == b'"') {
        let (string, rest) = split_string(&json[start..]);
        let may_match =
            string.len() > RESERVED_KEY.len() && rest.trim_ascii_start().starts_with(b":");
        if may_match && serde_json::from_slice::<String>(string).is_ok_and(|it| it == RESERVED_KEY)
        {
            return Err(format!("has the reserved key {RESERVED_KEY}: rename it"));
        }
        json = rest;
    }
    Ok(())
}

/// Splits text that starts with a quote after the closing quote.
fn split_string(json: &[u8]) -> (&[u8], &[u8]) {
    let mut last = 1;
    while last < json.len() && json[last] != b'"' {
        last += if json[last] == b'\\' { 2 } else { 1 };
    }
    json.split_at(json.len().min(last + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_found_in_any_place_and_spelling() {
        for (json, is_valid) in [
            (r#"{"$KEY":"1"}"#, false),
            (r#"[{"a\"":"\\", "\u0024KEY" : 1}]"#, false),
            (r#"{"a":"$KEY"}"#, true),
            (r#"{"a":"\"$KEY\":"}"#, true),
            (r#""unfinished\"#, true),
        ] {
            let json = json.replace("KEY", &RESERVED_KEY[1..]);
            assert_eq!(check_keys(json.as_bytes()).is_ok(), is_valid, "{json}");
        }
    }
}
