//! `quipu manual` and `quipu completion`: the command reference, the man pages and the completion
//! scripts. All are generated from the command line's definition, so they cannot differ from it.

use std::path::Path;

use anyhow::Context as _;
use clap::{Arg, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::args::help::{self, TASKS, descendants, verbs};
use crate::output;

/// The source shown on each man page.
const SOURCE: &str = concat!("Quipu ", env!("CARGO_PKG_VERSION"));

/// Prints the reference, or writes the pages.
pub fn run(pages: Option<&Path>) -> anyhow::Result<()> {
    let mut program = help::program();
    program.build();
    match pages {
        Some(dir) => write_pages(&program, dir),
        None => output::lines(reference(&program).trim_end()),
    }
}

/// Prints the completion script of a shell.
pub fn completion(shell: clap_complete::Shell) -> anyhow::Result<()> {
    // The generator panics if a write fails, so it does not write to standard output itself.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut help::program(), "quipu", &mut script);
    output::lines(String::from_utf8(script)?.trim_end())
}

/// Each task with its commands.
fn tasks(program: &Command) -> impl Iterator<Item = (&str, Vec<&Command>)> {
    let find = move |name: &&str| program.find_subcommand(name);
    TASKS.into_iter().map(move |(task, names)| (task, names.iter().filter_map(find).collect()))
}

/// Writes one page for the program and one for each subcommand, with nested names such as
/// `quipu-topic-create.1`.
fn write_pages(program: &Command, dir: &Path) -> anyhow::Result<()> {
    for command in descendants(program) {
        let man = Man::new(command.clone()).date("").source(SOURCE).manual("Quipu");
        let mut bytes = Vec::new();
        let mut extra_sections = Roff::new();
        if std::ptr::eq(command, program) {
            man.render_title(&mut bytes)?;
            man.render_name_section(&mut bytes)?;
            man.render_synopsis_section(&mut bytes)?;
            man.render_options_section(&mut bytes)?;
            man.render_extra_section(&mut bytes)?;
            list_commands(program, &mut extra_sections);
        } else {
            man.render(&mut bytes)?;
        }
        extra_sections.control("SH", ["SEE ALSO"]).text([roman("quipu(1), quipu-connection(1)")]);
        extra_sections.to_writer(&mut bytes)?;

        let path = dir.join(man.get_filename());
        std::fs::write(&path, bytes).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

fn list_commands(program: &Command, page: &mut Roff) {
    page.control("SH", ["COMMANDS"]);
    for (task, commands) in tasks(program) {
        page.control("SS", [task]);
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            page.control("TP", []).text([bold(format!("quipu-{command}")), roman("(1)")]);
            page.text([roman(about)]);
        }
    }
}

/// The start of the reference page.
const INTRODUCTION: &str = "\
# Command line

`quipu help COMMAND` prints the section of a command. These rules hold for all commands:

- [Connection flags](#quipu-connection) select a cluster and log in to it.
- `-o` or `--output` selects the format: `table`, `json` for scripts, or `raw` for only names or values.
- A `DURATION` is written as `30s`, `2m` or `90d`, and a `SIZE` as `64KiB`.
- `--from` and `--until` of the commands that read events take a `POSITION` in each partition. `--since` takes a `TIME`.
- The exit codes are 0 (success), 1 (failure), 2 (usage error), 3 (not found), 4 (denied), 5 (unavailable), 6 (conflict) and 7 (incomplete).
- A list, a count or a search that lacks something prints what it has, says why on standard error, and does not exit with 0. The cause may be the default of `-n`, a node that does not respond, or an open transaction. A list that ends at the `-n` that you gave exits with 0.
- A list has only what you may see. In a description and in `topic list`, a figure that is unknown is `null` in JSON.

| Task | Commands |
|---|---|
";

/// Renders the reference page.
fn reference(program: &Command) -> String {
    let mut page = String::from(INTRODUCTION);
    for (task, names) in TASKS {
        let links = Vec::from_iter(names.iter().map(|name| format!("[{name}](#quipu-{name})")));
        page.push_str(&format!("| {task} | {} |\n", links.join(", ")));
    }

    for (task, commands) in tasks(program) {
        page.push_str(&format!("\n## {task}\n"));
        for command in commands {
            add_section(&mut page, command, 3);
        }
    }
    page
}

/// Renders a subcommand and its nested subcommands.
fn add_section(page: &mut String, verb: &Command, depth: usize) {
    let path = verb.get_bin_name().unwrap_or_else(|| verb.get_name());
    let about = verb
        .get_long_about()
        .or_else(|| verb.get_about())
        .map(ToString::to_string)
        .unwrap_or_default();
    page.push_str(&format!("\n{} {path}\n\n{about}\n", "#".repeat(depth)));

    let arguments = || verb.get_arguments().filter(|it| is_shown(it));
    if verb.get_subcommands().next().is_none() {
        let usage = verb.clone().render_usage().to_string();
        page.push_str(&format!("\n```text\n{}\n```\n", usage.trim_start_matches("Usage: ")));
    }
    if arguments().next().is_some() {
        page.push('\n');
        add_table(page, arguments());
    }
    if let Some(text) = verb.get_after_help() {
        page.push_str(&format!("\n```text\n{}\n```\n", text.to_string().trim_end()));
    }

    for subcommand in verbs(verb) {
        add_section(page, subcommand, depth + 1);
    }
}

fn is_shown(arg: &Arg) -> bool {
    !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "output")
}

fn add_table<'a>(page: &mut String, args: impl Iterator<Item = &'a Arg>) {
    page.push_str("| Argument | Default | Meaning |\n|---|---|---|\n");
    for arg in args {
        let mut meaning = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let values = arg.get_possible_values();
        if arg.get_action().takes_values() && !values.is_empty() {
            let names = Vec::from_iter(values.iter().map(|it| it.get_name()));
            meaning = format!("{} (one of {})", meaning.trim_end_matches('.'), names.join(", "));
        }
        let row = format!("| `{}` | {} | {} |\n", name(arg), default_cell(arg), meaning);
        page.push_str(&row);
    }
}

/// Formats an argument's name, such as `-n, --count <N>` or `<TOPIC>`.
fn name(arg: &Arg) -> String {
    let value = if arg.get_action().takes_values() {
        arg.get_value_names().and_then(|names| names.first()).map(|name| format!("<{name}>"))
    } else {
        None
    };
    let short = arg.get_short().map(|it| format!("-{it}, ")).unwrap_or_default();
    match (arg.get_long(), value) {
        (Some(long), Some(value)) => format!("{short}--{long} {value}"),
        (Some(long), None) => format!("{short}--{long}"),
        (None, value) => value.unwrap_or_else(|| arg.get_id().to_string().to_uppercase()),
    }
}

/// The argument's default value, or the environment variable that can supply it.
fn default_cell(arg: &Arg) -> String {
    let values: Vec<_> = arg.get_default_values().iter().map(|it| it.to_string_lossy()).collect();
    let variable = arg.get_env().map(|it| format!("`${}`", it.to_string_lossy()));
    let default_text =
        if arg.get_action().takes_values() { values.join(",") } else { String::new() };
    match (default_text.as_str(), variable) {
        ("", Some(variable)) => variable,
        ("", None) if arg.is_required_set() => "required".to_owned(),
        ("", None) => String::new(),
        (value, _) => format!("`{value}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_has_a_page_and_a_section() {
        let mut program = help::program();
        program.build();
        let dir = tempfile::tempdir().unwrap();
        write_pages(&program, dir.path()).unwrap();
        let page = reference(&program);
        for (name, words) in
            [("quipu-dev", "quipu dev"), ("quipu-topic-create", "quipu topic create")]
        {
            let text = std::fs::read_to_string(dir.path().join(format!("{name}.1"))).unwrap();
            assert!(text.contains(".TH"), "{name}: {text}");
            assert!(page.contains(&format!("# {words}\n")), "{words} has no section");
        }
        let written = std::fs::read_dir(dir.path()).unwrap().count();
        let leaves: usize = verbs(&program).map(|verb| 1 + verbs(verb).count()).sum();
        assert!(written > leaves, "{written} pages for {leaves} verbs and the program");
        assert!(!dir.path().join("quipu-manual.1").exists(), "a hidden subcommand has no page");
        assert!(page.contains("| `-p, --partitions <N>` | `12` |"), "{page}");
        assert!(page.contains("\n## Run nodes\n\n### quipu dev\n"), "{page}");
        assert_eq!(page.matches("| `--servers <ADDRESSES>` |").count(), 1);
        let overview = std::fs::read_to_string(dir.path().join("quipu.1")).unwrap();
        assert!(overview.contains(".SS \"Run nodes\"\n.TP\n\\fBquipu\\-dev"), "{overview}");
    }
}
