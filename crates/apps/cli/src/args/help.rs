//! The layout of the help: commands are grouped by task, and the connection flags have one page.

use clap::{Arg, Command, CommandFactory};

use super::Invocation;
use super::unused::{CONNECTION_FLAGS, WITHOUT_CONNECTION, WITHOUT_FORMATS};

/// The commands of each task, in the order of the help, the reference and the man page.
pub(crate) const TASKS: [(&str, &[&str]); 13] = [
    ("Run nodes", &["dev", "local", "serve", "config"]),
    ("Publish and read events", &["pub", "sub", "replay", "export", "import"]),
    ("Define topics and schemas", &["topic", "policy", "schema", "catalog"]),
    ("Manage consumers", &["group", "queue", "dlq", "transaction"]),
    ("Use event stores and sagas", &["stream", "flow", "rules"]),
    ("Integrate other systems", &["outbox", "sink"]),
    ("Monitor and diagnose", &["top", "doctor", "trace", "find", "bench", "journal"]),
    ("Operate a cluster", &["cluster", "node", "shard", "partition", "archive"]),
    ("Back up, recover and erase", &["backup", "recover", "erase"]),
    ("Set up logins", &["cert", "user", "token", "issuer", "user-group"]),
    ("Control access", &["role", "access", "quota", "audit"]),
    ("Select a cluster", &["context", CONNECTION]),
    ("Get help", &["errors", "metrics", "completion"]),
];

/// The page of the connection flags. It is a command, so that `quipu help` finds it.
pub(super) const CONNECTION: &str = "connection";

const CONNECTION_ABOUT: &str = "Describes the flags that select a cluster and log in to it";

const CONNECTION_NOTES: &str = "\
Every command that uses a cluster accepts these flags, at any position. `quipu context add` saves
them under a name. `quipu dev` and `quipu local up` create a context, so they need no flags.

Examples:
  quipu topic list --servers n1:9192,n2:9192
  quipu context add prod quipus://n1,n2,n3 --tls-ca ca.crt --token-file ana.token
  quipu --context prod topic list";

const TEMPLATE_HEAD: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";
const CONNECTION_HINT: &str = "`quipu help connection` shows how to select a cluster and log in.";

/// The definition of the command line, with its help.
#[must_use]
pub fn program() -> Command {
    let program = Invocation::command();
    let is_connection = |arg: &Arg| CONNECTION_FLAGS.contains(&arg.get_id().as_str());
    let output = program.get_arguments().find(|it| it.get_id() == "output");
    let hidden_output = output.expect("`Global` has this flag").clone().hide(true);
    let connection = Command::new(CONNECTION)
        .about(CONNECTION_ABOUT)
        .override_usage("quipu [OPTIONS] <COMMAND>")
        .args(program.get_arguments().filter(|it| is_connection(it)))
        .arg(&hidden_output)
        .after_help(CONNECTION_NOTES);

    let overview = overview(&program);
    program
        .mut_args(|arg| if is_connection(&arg) { arg.hide(true) } else { arg })
        .mut_subcommands(|command| adapt_help(command, "", &hidden_output))
        .subcommand(connection)
        .help_template(overview)
}

/// The template of `quipu --help`.
fn overview(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let tasks =
        TASKS.map(|(task, names)| format!("  {task:28}{literal}{}{literal:#}", names.join(", ")));
    format!(
        "{TEMPLATE_HEAD}{header}Commands:{header:#}\n{}{{after-help}}\n\n\
         `quipu help COMMAND` describes a command. `quipu --version` prints the version.\n\
         {CONNECTION_HINT}",
        tasks.join("\n")
    )
}

/// Makes the help of a command and of its subcommands mention only the global flags that they use.
fn adapt_help(mut command: Command, parents: &str, hidden_output: &Arg) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let is_among = |commands: &[&str]| {
        commands.iter().any(|it| path.strip_prefix(it).is_some_and(|rest| rest.starts_with(' ')))
    };

    if is_among(&WITHOUT_FORMATS) {
        command = command.arg(hidden_output);
    }
    if !is_among(&WITHOUT_CONNECTION) {
        command = command.help_template(format!(
            "{TEMPLATE_HEAD}{{all-args}}{{after-help}}\n\n{CONNECTION_HINT}"
        ));
    }
    command.mut_subcommands(|subcommand| adapt_help(subcommand, &path, hidden_output))
}

/// The visible subcommands, excluding `help`.
pub(crate) fn verbs(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

/// A command and all visible commands below it.
#[must_use]
pub fn descendants(command: &Command) -> Vec<&Command> {
    std::iter::once(command).chain(verbs(command).flat_map(descendants)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The help or the error that a command line prints.
    fn printed(line: &str) -> String {
        Invocation::of(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn every_command_belongs_to_exactly_one_task() {
        let program = program();
        let mut visible = Vec::from_iter(verbs(&program).map(Command::get_name));
        let mut grouped = TASKS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_overview_fits_one_screen() {
        for line in ["quipu", "quipu -h", "quipu --help", "quipu help"] {
            let help = printed(line);
            assert!(help.contains("pub, sub") && help.contains("Quick start"), "{help}");
            assert!(help.lines().count() <= 30, "{help}");
            assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        }
    }

    #[test]
    fn every_command_has_a_summary_of_one_line() {
        for command in descendants(&program()) {
            let summary = command.get_about().unwrap().to_string();
            assert!(summary.chars().count() <= 80, "{command}: {summary}");
        }
    }

    #[test]
    fn the_connection_flags_are_described_on_one_page() {
        for flag in CONNECTION_FLAGS.map(|id| format!("--{}", id.replace('_', "-"))) {
            assert!(printed("quipu help connection").contains(&format!("    {flag}")), "{flag}");
            assert!(!printed("quipu topic create --help").contains(&flag), "{flag}");
        }
        assert_eq!(printed("quipu connection"), printed("quipu help connection"));
        assert!(printed("quipu topic list --server a:1").contains("'--servers'"));
    }

    #[test]
    fn a_help_mentions_only_the_global_flags_that_its_command_uses() {
        for (command, connects, has_formats) in [
            ("topic create", true, true),
            ("sink run", true, false),
            ("local up", false, true),
            ("config reference", false, false),
        ] {
            let help = printed(&format!("quipu help {command}"));
            assert_eq!(help.contains(CONNECTION_HINT), connects, "{help}");
            assert_eq!(help.contains("--output"), has_formats, "{help}");
        }
    }
}
