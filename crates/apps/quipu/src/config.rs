//! `quipu config`: checks and explains settings.

use std::path::Path;

use quipu_cli::args::{ConfigVerb, Format, Global, ServeArgs};
use quipu_cli::exit::Failure;
use quipu_cli::output;
use quipu_server::config::{Config, Layers, setting};

/// Runs the subcommand.
pub(crate) fn run(global: &Global, verb: ConfigVerb) -> anyhow::Result<()> {
    match verb {
        ConfigVerb::Check(args) => {
            parse(&args)?;
            output::note("configuration is valid");
            Ok(())
        }
        ConfigVerb::Show(args) => show(global, &args),
        ConfigVerb::Reference => output::lines(setting::reference().trim_end()),
    }
}

fn show(global: &Global, args: &ServeArgs) -> anyhow::Result<()> {
    let layers = layers(args)?;
    if global.output == Format::Json {
        let documents = layers.iter().map(|(setting, resolved)| {
            serde_json::json!({
                "setting": setting.key,
                "value": resolved.text,
                "origin": resolved.origin.to_string(),
            })
        });
        return output::json(&documents.collect::<Vec<_>>());
    }

    if global.output == Format::Raw {
        for (setting, resolved) in layers.iter() {
            output::line(&format!("{}={}", setting.key, resolved.text))?;
        }
        return Ok(());
    }

    let rows = layers.iter().map(|(setting, resolved)| {
        vec![setting.key.to_owned(), resolved.text.clone(), resolved.origin.to_string()]
    });
    output::table(&["setting", "value", "origin"], rows)
}

/// Merges the settings from the file, the environment and the flags, and validates them.
pub(crate) fn parse(args: &ServeArgs) -> anyhow::Result<Config> {
    Config::from_layers(&layers(args)?).map_err(|error| Failure::usage(error.to_string()))
}

/// Validates the text of a configuration file before it is written.
pub(crate) fn validate_file_text(path: &Path, text: &str) -> anyhow::Result<()> {
    Layers::defaults()
        .file_text(path, text)
        .and_then(|layers| Config::from_layers(&layers))
        .map(drop)
        .map_err(|error| Failure::usage(error.to_string()))
}

/// The environment variables whose names start with `QUIPU_`. The others need not be UTF-8.
pub(crate) fn variables() -> anyhow::Result<Vec<(String, String)>> {
    std::env::vars_os()
        .filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUIPU_"))
        .map(|(name, value)| match (name.to_str(), value.to_str()) {
            (Some(name), Some(value)) => Ok((name.to_owned(), value.to_owned())),
            _ => Err(Failure::usage(format!("${} is not valid UTF-8", name.to_string_lossy()))),
        })
        .collect()
}

fn layers(args: &ServeArgs) -> anyhow::Result<Layers> {
    let with_file = match &args.config {
        Some(path) => Layers::defaults().file(path),
        None => Ok(Layers::defaults()),
    };
    let variables = variables()?;
    with_file
        .and_then(|layers| layers.environment(variables))
        .and_then(|layers| layers.flags(args.set.iter().map(String::as_str)))
        .map_err(|error| Failure::usage(error.to_string()))
}
