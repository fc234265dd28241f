//! `quipu --version`.

use anyhow::Context;
use clap::Parser;
use clap::error::ErrorKind;
use quipu_cli::args::Format;
use quipu_cli::output;

/// The output of `--version`. It shows whether this build can arm failpoints.
pub(crate) const TEXT: &str = if crate::failpoints::ARE_ENABLED {
    concat!(env!("CARGO_PKG_VERSION"), " (with failpoints, for tests only)")
} else {
    env!("CARGO_PKG_VERSION")
};

/// `quipu --version -o FORMAT`. The main parser stops at `--version` and ignores the format.
#[derive(Parser)]
struct VersionArgs {
    #[arg(short = 'V', long, required = true)]
    version: bool,
    #[arg(short, long, value_enum)]
    output: Format,
}

/// Prints the version for scripts. Returns `None` unless the command line asks for that. An
/// invalid format ends the process.
pub(crate) fn for_scripts(arguments: &[std::ffi::OsString]) -> Option<anyhow::Result<()>> {
    let args = match VersionArgs::try_parse_from(arguments) {
        Err(error) if error.kind() == ErrorKind::InvalidValue => error.exit(),
        args => args.ok()?,
    };

    match args.output {
        Format::Table => None,
        Format::Raw => Some(output::line(env!("CARGO_PKG_VERSION"))),
        Format::Json => {
            let digest = quipu_server::build_digest().context("read the file of this command");
            Some(digest.and_then(|digest| {
                output::json(&serde_json::json!({
                    "version": env!("CARGO_PKG_VERSION"),
                    "build_digest": digest,
                    "has_failpoints": crate::failpoints::ARE_ENABLED,
                }))
            }))
        }
    }
}
