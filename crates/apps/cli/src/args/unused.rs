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
pub(super) const WITHOUT_CONNECTION: [&str; 26] = [
    "backup keygen",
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
    "outbox republish",
    "outbox schema",
    "recover",
    "rules check",
    "rules rights",
    "serve",
    "sink rights",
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
const WITHOUT_RAW: [&str; 7] = [
    "archive claim",
    "cluster apply",
    "cluster export",
    "journal dump",
    "recover",
    "schema diff",
    "top",
];

/// Checks the flags on the command line. Environment variables are meant for all commands, and are
/// never an error.
pub(super) fn reject(matches: &ArgMatches, format: Format) -> Result<(), clap::Error> {
    let mut path = Vec::new();
    let mut subcommand = matches;
    while let Some((name, inner)) = subcommand.subcommand() {
        path.push(name.to_owned());
        subcommand = inner;
    }

    let is_given = |flag: &str| {
        let exists = subcommand.ids().any(|id| id == flag);
        exists && subcommand.value_source(flag) == Some(ValueSource::CommandLine)
    };
    // `--backup`, `--dir` and `--local` decide whether some commands connect to a cluster, so
    // `WITHOUT_CONNECTION` lists them as part of a command's name.
    let modes = ["backup", "dir", "local"].into_iter().filter(|flag| is_given(flag));
    path.extend(modes.map(|flag| format!("--{flag}")));

    let find_command = |commands: &[&'static str]| {
        commands.iter().copied().find(|command| {
            let wanted: Vec<&str> = command.split(' ').collect();
            path.get(..wanted.len()).is_some_and(|start| start == wanted)
        })
    };
    let find_given_flag =
        |flags: &[&str]| flags.iter().find(|it| is_given(it)).map(|it| it.replace('_', "-"));

    let why = if let Some(command) = find_command(&WITHOUT_CONNECTION)
        && let Some(flag) = find_given_flag(&CONNECTION_FLAGS)
    {
        format!("--{flag} has no effect on `quipu {command}`: omit it")
    } else if format != Format::Table
        && let Some(command) = find_command(&WITHOUT_FORMATS)
    {
        format!("`quipu {command}` has only one output format: omit -o")
    } else if format == Format::Raw
        && let Some(command) = find_command(&WITHOUT_RAW)
    {
        format!("`quipu {command}` supports only -o table and -o json")
    } else if !is_given("local")
        && let Some(command) = find_command(&["node drain", "node health"])
        && let Some(flag) = find_given_flag(&["config", "set"])
    {
        format!("--{flag} has no effect on `quipu {command}` without --local")
    } else if !is_given("backup")
        && let Some(command) = find_command(&["erase", "export"])
        && let Some(flag) = find_given_flag(&["backup_key_file", "unencrypted"])
    {
        format!("--{flag} has no effect on `quipu {command}` without --backup")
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
            ("export fees --backup-key-file k", "no effect on `quipu export` without --backup"),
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
