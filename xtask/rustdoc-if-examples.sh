#!/bin/sh
# Stands in for rustdoc in `cargo test --doc`, and skips a crate that cannot have an example. Rustdoc
# needs a second or more to find that out, and selecting fewer packages would change the features.

# A fenced block, an indented block, a block comment, or documentation from an attribute.
grep -rqE --include='*.rs' '```|~~~|//[/!] {5}|^ */\*[*!]|\bdoc *=' "$CARGO_MANIFEST_DIR"
if [ $? -eq 1 ]; then
    exit 0
fi
exec rustdoc "$@"
