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

/// The format in which the command line requests the version. An invalid format ends the process.
pub(crate) fn requested_format(arguments: &[std::ffi::OsString]) -> Format {
    match VersionArgs::try_parse_from(arguments) {
        Ok(args) => args.output,
        Err(error) if error.kind() == ErrorKind::InvalidValue => error.exit(),
        // There is no `-o`, or there are further arguments.
        Err(_) => Format::Table,
    }
}

/// Prints the version and the build, for scripts.
pub(crate) fn print_json() -> anyhow::Result<()> {
    let digest = quipu_server::build_digest().context("read the file of this command")?;
    output::json(&serde_json::json!({
        "version": env!("CARGO_PKG_VERSION"),
        "build_digest": digest,
        "has_failpoints": crate::failpoints::ARE_ENABLED,
    }))
}
