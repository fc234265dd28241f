//! Checks that the program accepts the command lines and settings that the documentation shows.

use std::path::Path;

use quipu_cli::args::{Command, ConfigVerb, Invocation, LocalVerb, help};
use quipu_server::config::{Config, Layers};
use quipu_testkit::document::blocks_in;

/// Splits a shell line into the arguments of each command. Variables and substitutions are not
/// expanded.
fn programs(line: &str) -> Vec<Vec<String>> {
    let mut found = vec![Vec::new()];
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = line.chars();
    let end = |word: &mut Option<String>, found: &mut Vec<Vec<String>>| {
        found.last_mut().expect("the list starts with one command").extend(word.take());
    };
    while let Some(it) = chars.next() {
        match (quote, it) {
            (Some(open), _) if it == open => quote = None,
            (Some(_), _) => word.get_or_insert_default().push(it),
            (None, '\'' | '"') => {
                quote = Some(it);
                word.get_or_insert_default();
            }
            (None, '\\') => match chars.next() {
                Some('\n') | None => end(&mut word, &mut found),
                Some(next) => word.get_or_insert_default().push(next),
            },
            (None, '#') if word.is_none() => break,
            (None, '|' | ';' | '&' | '\n') => {
                end(&mut word, &mut found);
                found.push(Vec::new());
            }
            (None, '>' | '<') => {
                end(&mut word, &mut found);
                // A file name follows, which is not an argument of the command.
                found.push(vec!["a file:".to_owned()]);
            }
            (None, _) if it.is_whitespace() => end(&mut word, &mut found),
            (None, _) => word.get_or_insert_default().push(it),
        }
    }
    end(&mut word, &mut found);
    found.retain(|words| !words.is_empty());
    found
}

/// The `quipu` command line, if these arguments run `quipu` directly or through another program.
fn ours(words: &[String]) -> Option<&[String]> {
    let is = |at: usize, word: &str| words.get(at).is_some_and(|it| it == word);
    let at = match words.iter().position(|word| word == "--") {
        Some(dashes) => dashes + 1,
        None if is(0, "sudo") && is(1, "-u") => 3,
        None if is(0, "sudo") => 1,
        None => 0,
    };
    is(at, "quipu").then(|| &words[at..])
}

/// The error for a command line, if it is rejected.
fn refused(words: &[String]) -> Option<String> {
    let invocation = match Invocation::of(words) {
        Ok(invocation) => invocation,
        Err(error) if error.exit_code() == 0 => return None,
        Err(error) => return Some(error.to_string()),
    };
    let set = settings(invocation.command);
    let layers = Layers::defaults().flags(set.iter().map(String::as_str));
    layers.err().map(|error| error.to_string())
}

/// The settings that a command line passes with `--set`.
fn settings(command: Command) -> Vec<String> {
    if let Command::Serve(args) = command {
        args.settings.set
    } else if let Command::Config(ConfigVerb::Check(args) | ConfigVerb::Show(args)) = command {
        args.set
    } else if let Command::Dev(args) = command {
        args.set
    } else if let Command::Local(LocalVerb::Up { set, .. } | LocalVerb::Add { set, .. }) = command {
        set
    } else {
        Vec::new()
    }
}

#[test]
fn every_command_line_that_is_shown_is_understood() {
    let mut count = 0;
    let mut wrong = Vec::new();
    for (place, block) in blocks_in("console") {
        for shown in block.commands() {
            for words in programs(&shown.command) {
                let Some(words) = ours(&words) else { continue };
                count += 1;
                let said = refused(words).map(|why| format!("{place}: {words:?}: {why}"));
                wrong.extend(said);
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(count > 100, "only {count} command lines were found");
}

#[test]
fn every_example_in_the_help_is_understood() {
    let program = help::program();
    let mut count = 0;
    for text in help::descendants(&program).iter().filter_map(|it| it.get_after_help()) {
        for line in text.to_string().lines().filter(|line| line.starts_with("  ")) {
            // A remark may follow the example, after several spaces.
            let example = line.trim_start().split("   ").next().unwrap();
            for words in programs(example).iter().filter_map(|it| ours(it)) {
                count += 1;
                assert_eq!(refused(words), None, "{example}");
            }
        }
    }
    assert!(count > 100, "only {count} examples were found");
}

#[test]
fn what_is_wrong_in_a_command_line_is_found() {
    for line in [
        "quipu topik list",
        "quipu sub fees --form start",
        "seq 3 | quipu pub",
        "kubectl exec quipu-1 -- quipu node decommission",
        "quipu serve --set node.idd=1",
        "true && quipu cluster apply",
    ] {
        let programs = programs(line);
        let words = programs.iter().find_map(|it| ours(it)).unwrap();
        assert!(refused(words).is_some(), "{line} is accepted");
    }
    for line in ["sudo -u quipu quipu topik", "kubectl exec quipu-1 -- quipu topik"] {
        assert!(
            programs(line).iter().any(|it| ours(it).is_some()),
            "{line}: not recognized as a quipu command"
        );
    }
    assert!(ours(&programs("sudo systemctl start quipu")[0]).is_none());
    let quoted = programs("quipu pub fees '{\"a\": 1}' --key \"x y\" # the rest > is no command");
    assert_eq!(quoted, [["quipu", "pub", "fees", "{\"a\": 1}", "--key", "x y"]]);
}

#[test]
fn settings_that_are_shown_are_settings() {
    for (place, block) in blocks_in("toml") {
        // A fragment of a file is enough, because the required settings may be set elsewhere.
        let known = Layers::defaults()
            .flags(["node.id=1", "node.data-dir=/var/lib/quipu"])
            .and_then(|layers| layers.file_text(Path::new(&place), &block.text))
            .and_then(|layers| Config::from_layers(&layers));
        assert!(known.is_ok(), "{place}: {}", known.unwrap_err());
    }
    let typo = Layers::defaults().file_text(Path::new("typo"), "[storage]\nmin-fre = \"1GiB\"\n");
    assert!(typo.is_err());
}

#[test]
fn rust_that_is_shown_is_compiled() {
    let tested = concat!(
        include_str!("../../../sdk/client/src/lib.rs"),
        include_str!("../../../sdk/events/src/lib.rs"),
        include_str!("../../../sdk/workflow/src/lib.rs"),
        include_str!("../../outbox/src/lib.rs")
    );
    for (place, block) in blocks_in("rust") {
        let path = place.split(':').next().unwrap();
        let is_listed = tested.contains(&format!("/{path}\")]"));
        assert!(is_listed, "list {path} in the lib.rs of crates/sdk/client or crates/sdk/events");
        assert!(!block.language.contains("ignore"), "{place} is not compiled");
    }
}
