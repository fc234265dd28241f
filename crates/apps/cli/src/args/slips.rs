//! Tips for commands and flags that people know from other tools. clap suggests only names with a
//! similar spelling, such as `context` for `consume`.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Unknown words directly after `quipu`, and their tip.
const COMMANDS: [(&str, &str); 12] = [
    ("produce publish send write", "`quipu pub TOPIC VALUE` publishes an event"),
    ("consume subscribe receive read tail", "`quipu sub TOPIC --from start` reads events"),
    ("status health info ping", "see `quipu cluster health`, `quipu doctor` or `quipu top`"),
    ("version", "`quipu --version` prints the version"),
    (
        "console ui web dashboard",
        "open the console in a browser: `quipu dev` prints its address, usually \
         http://127.0.0.1:8080",
    ),
    ("start run up", "`quipu dev` runs one node, and `quipu local up` runs three"),
    ("stop down", "Ctrl-C stops `quipu dev`, and `quipu local down` stops a local cluster"),
    ("lag consumer consumers consumer-groups", "see `quipu group list` and `quipu group lag`"),
    ("saga sagas workflow workflows", "`quipu flow` manages sagas"),
    ("acl acls", "`quipu role` manages permissions"),
    ("login whoami", "see `quipu help connection` and `quipu access whoami`"),
    ("create delete describe list ls", "the noun comes first, as in `quipu topic list`"),
];

/// Unknown flags of any command, and their tip.
const FLAGS: [(&str, &str); 2] = [
    ("--bootstrap-server --broker --brokers --host -b", "select a cluster with --servers"),
    ("--json", "`-o json` prints JSON"),
];

/// Verbs or flags that are mistaken for each other. The first that a command has is suggested.
const SYNONYMS: [&str; 7] = [
    "describe show get info status list",
    "create add new register set",
    "alter set update edit",
    "delete remove rm revoke discard",
    "--config --set",
    "--count --limit --max-messages",
    "--from --offset",
];

/// Replaces the suggestions of a usage error, if there is a better tip.
pub(super) fn with_tip(
    mut error: clap::Error,
    program: &Command,
    arguments: &[OsString],
) -> clap::Error {
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return error;
    }
    let unknown =
        error.get(ContextKind::InvalidSubcommand).or_else(|| error.get(ContextKind::InvalidArg));
    let Some(word) = unknown.map(ToString::to_string) else { return error };

    let mut command = program;
    for argument in arguments.iter().skip(1).take_while(|it| it.to_str() != Some(word.as_str())) {
        command = command.find_subcommand(argument).unwrap_or(command);
    }

    if let Some(tip) = tip_for(command, &word) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip_for(command: &Command, word: &str) -> Option<String> {
    let is_among = |words: &str| words.split(' ').any(|it| it == word);
    let commands = COMMANDS.into_iter().filter(|_| command.get_name() == "quipu");
    if let Some((_, tip)) = commands.chain(FLAGS).find(|(words, _)| is_among(words)) {
        return Some(tip.to_owned());
    }

    if word == "--from-beginning" && has(command, "--from") {
        return Some("use `--from start`".to_owned());
    }
    if let Some(name) = word.strip_prefix("--")
        && command.get_positionals().any(|it| it.get_id() == name)
    {
        return Some(format!("give the {name} without `{word}`"));
    }

    let mut synonyms = SYNONYMS.into_iter().filter(|it| is_among(it)).flat_map(|it| it.split(' '));
    synonyms.find(|it| has(command, it)).map(|it| format!("did you mean `{it}`?"))
}

/// Whether a command has this verb or flag.
fn has(command: &Command, word: &str) -> bool {
    match word.strip_prefix("--") {
        Some(long) => command.get_arguments().any(|it| it.get_long() == Some(long)),
        None => command.find_subcommand(word).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use crate::args::Invocation;

    #[test]
    fn a_likely_slip_gets_one_specific_tip() {
        for (line, tip) in [
            ("quipu produce fees", "quipu pub"),
            ("quipu consume fees", "quipu sub"),
            ("quipu -o json status", "quipu cluster health"),
            ("quipu version", "quipu --version"),
            ("quipu console", "in a browser"),
            ("quipu create topic fees", "the noun comes first"),
            ("quipu topic show fees", "`describe`"),
            ("quipu schema describe fees", "`show`"),
            ("quipu user create ana", "`set`"),
            ("quipu topic alter fees --set a=b", "`--config`"),
            ("quipu topic alter fees --set=a=b", "`--config`"),
            ("quipu topic list --json", "-o json"),
            ("quipu topic list --bootstrap-server a:1", "with --servers"),
            ("quipu sub fees --from-beginning", "--from start"),
            ("quipu sub fees --max-messages 1", "`--count`"),
            ("quipu pub --topic fees", "without `--topic`"),
            ("quipu topic craete fees", "'create'"),
        ] {
            let text = Invocation::of(line.split(' ')).unwrap_err().to_string();
            assert!(text.contains(tip) && text.matches("tip:").count() == 1, "{line}: {text}");
        }
    }
}
