//! Rejects flags that the parser accepts but that would have no effect. Global flags are accepted
//! by every subcommand, so `quipu --context prod local down` would otherwise stop a local cluster.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory};

use super::{Format, Invocation};

/// The flags that select a cluster or log in to it.
pub(super) const CONNECTION_FLAGS: [&str; 8] = [
    "servers",
    "context",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "token_file",
    "token_command",
    "insecure",
];

/// Commands that use no cluster, or that find theirs in a directory or in a node's settings.
pub(super) const WITHOUT_CONNECTION: [&str; 22] = [
    "backup list",
    "backup prune",
    "backup verify",
    "cert",
    "completion",
    "config",
    "context list",
    "context remove",
    "context use",
    "dev",
    "doctor --dir",
    "errors",
    "export --backup",
    "journal",
    "local",
    "metrics",
    "node drain --local",
    "node health --local",
    "outbox schema",
    "recover",
    "rules check",
    "serve",
];

/// Commands that have only one output format.
pub(super) const WITHOUT_FORMATS: [&str; 10] = [
    "cert check",
    "completion",
    "config reference",
    "dev",
    "errors",
    "metrics",
    "outbox",
    "rules",
    "serve",
    "sink",
];

/// Commands whose output is a report that has no list of names or values.
const WITHOUT_RAW: [&str; 6] =
    ["cluster apply", "cluster export", "journal dump", "recover", "schema diff", "top"];

/// Checks the flags on the command line. Environment variables are meant for all commands, and are
/// never an error.
pub(super) fn reject(matches: &ArgMatches, format: Format) -> Result<(), clap::Error> {
    let mut words = Vec::new();
    let mut own = matches;
    while let Some((name, inner)) = own.subcommand() {
        words.push(name.to_owned());
        own = inner;
    }

    let is_typed = |flag: &str| {
        let exists = own.ids().any(|id| id == flag);
        exists && own.value_source(flag) == Some(ValueSource::CommandLine)
    };
    let modes = ["backup", "dir", "local"].into_iter().filter(|flag| is_typed(flag));
    words.extend(modes.map(|flag| format!("--{flag}")));

    let among = |commands: &[&'static str]| {
        let is_prefix = |command: &&str| {
            let wanted: Vec<&str> = command.split(' ').collect();
            words.get(..wanted.len()).is_some_and(|start| start == wanted)
        };
        commands.iter().copied().find(is_prefix)
    };
    let typed =
        |flags: &[&str]| flags.iter().find(|it| is_typed(it)).map(|it| it.replace('_', "-"));

    let why = if let (Some(command), Some(flag)) =
        (among(&WITHOUT_CONNECTION), typed(&CONNECTION_FLAGS))
    {
        format!("--{flag} has no effect on `quipu {command}`: omit it")
    } else if let Some(command) = among(&WITHOUT_FORMATS).filter(|_| format != Format::Table) {
        format!("`quipu {command}` has only one output format: omit -o")
    } else if let Some(command) = among(&WITHOUT_RAW).filter(|_| format == Format::Raw) {
        format!("`quipu {command}` supports only -o table and -o json")
    } else if let (Some(command), Some(flag), false) =
        (among(&["node drain", "node health"]), typed(&["config", "set"]), is_typed("local"))
    {
        format!("--{flag} has no effect on `quipu {command}` without --local")
    } else {
        return Ok(());
    };
    Err(Invocation::command().error(ErrorKind::ArgumentConflict, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(line: &str) -> Option<String> {
        Invocation::of(format!("quipu {line}").split(' ')).err().map(|error| error.to_string())
    }

    #[test]
    fn a_flag_that_would_have_no_effect_is_rejected() {
        for (line, expected) in [
            ("replay fees --group g", "unexpected argument '--group'"),
            ("bench --topic fees -p 3", "cannot be used with"),
            ("--context prod local down --dir t", "--context has no effect on `quipu local`"),
            ("context list --servers a:1", "--servers has no effect"),
            ("doctor --dir d --token-file t", "--token-file has no effect on `quipu doctor --dir`"),
            ("node health --local --servers a:1", "--servers has no effect"),
            ("node drain 2 --config quipu.toml", "--config has no effect on `quipu node drain`"),
            ("serve -o json", "only one output format"),
            ("-o json sink run f", "only one output format"),
            ("recover --dir d -o raw", "only -o table and -o json"),
        ] {
            let error = error(line).unwrap_or_default();
            assert!(error.contains(expected), "{line}: {error}");
        }
        for line in [
            "sub fees --group g --until end",
            "doctor --servers a:1",
            "context add prod a:1 --tls-ca ca.crt",
            "node health --local --config quipu.toml -o raw",
            "local status --dir t -o json",
            "topic alter fees --config a=b --context prod",
        ] {
            assert_eq!(error(line), None, "{line}");
        }
    }

    #[test]
    fn the_lists_name_existing_commands_and_flags() {
        for command in [&WITHOUT_CONNECTION[..], &WITHOUT_FORMATS, &WITHOUT_RAW].concat() {
            let line = command.split(" --").next().unwrap();
            let help = Invocation::of(format!("quipu {line} --help").split(' ')).unwrap_err();
            assert_eq!(help.kind(), ErrorKind::DisplayHelp, "{command}");
        }
        let command = Invocation::command();
        for flag in CONNECTION_FLAGS {
            assert!(command.get_arguments().any(|it| it.get_id() == flag), "{flag}");
        }
    }
}
