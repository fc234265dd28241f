//! `quipu flow …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_workflow::{FlowState, check_integers};
use serde_json::Value;

/// `quipu flow …`.
#[derive(Debug, Subcommand)]
pub enum FlowVerb {
    /// Creates a flow, or stores a new version of it.
    ///
    /// Running instances keep their version.
    #[command(after_help = "Example:\n  quipu flow apply admission.yaml")]
    Apply {
        /// The definition in YAML, or `-` for standard input.
        #[arg(required_unless_present = "named_file")]
        file: Option<PathBuf>,
        /// The same, as `quipu cluster apply` accepts it.
        #[arg(
            short = 'f',
            long = "file",
            value_name = "FILE",
            hide = true,
            conflicts_with = "file"
        )]
        named_file: Option<PathBuf>,
        /// Only validate the file. This needs no cluster.
        #[arg(long)]
        dry_run: bool,
    },
    /// Starts an instance, and prints its id.
    #[command(after_help = "Example:\n  \
        quipu flow start patient-admission '{\"ward_id\":3}' --key 4711 --wait 30s")]
    Start(StartArgs),
    /// Shows an instance: why it waits or failed, its steps and its history.
    ///
    /// With -o raw, only the state is printed.
    #[command(alias = "describe", after_help = "Example:\n  quipu flow get patient-admission/4711")]
    Get(InstanceId),
    /// Lists the flows, or the instances of one flow, the most recently changed first.
    #[command(
        alias = "ls",
        after_help = "Examples:\n  quipu flow list\n  \
        quipu flow list patient-admission --unfinished\n  \
        quipu flow list patient-admission --state compensated --since 7d"
    )]
    List(InstancesArgs),
    /// Sends a signal to an instance. A signal that arrives before its step is kept.
    #[command(after_help = "Example:\n  quipu flow signal permit/17 approved '{\"by\":\"ana\"}'")]
    Signal {
        #[command(flatten)]
        instance: InstanceId,
        /// Name of the signal.
        name: String,
        /// Its data in JSON, which becomes the output of the step.
        #[arg(default_value = "{}", value_parser = json)]
        data: Value,
        /// Repeating the command with the same id sends the signal only once.
        #[arg(long, value_name = "ID")]
        request_id: Option<String>,
    },
    /// Stops a running instance, and undoes its steps.
    #[command(
        after_help = "Example:\n  quipu flow cancel patient-admission/4711 --reason duplicate"
    )]
    Cancel {
        #[command(flatten)]
        instance: InstanceId,
        /// The reason, for the history.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Retries the compensation that has failed.
    #[command(after_help = "Example:\n  quipu flow retry patient-admission/4711")]
    Retry(InstanceId),
    /// Skips the compensation that has failed, and continues with the others.
    #[command(after_help = "Example:\n  quipu flow skip patient-admission/4711")]
    Skip {
        #[command(flatten)]
        instance: InstanceId,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Ends an instance without undoing its steps.
    #[command(after_help = "Example:\n  quipu flow terminate patient-admission/4711")]
    Terminate {
        #[command(flatten)]
        instance: InstanceId,
        /// The reason, for the history.
        #[arg(long)]
        reason: Option<String>,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// An instance of a flow.
#[derive(Debug, Args)]
pub struct InstanceId {
    /// Id of the instance.
    #[arg(value_name = "FLOW/KEY")]
    pub id: String,
}

/// `quipu flow start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// Name of the flow.
    pub flow: String,
    /// The input, in JSON.
    #[arg(default_value = "{}", value_parser = json)]
    pub input: Value,
    /// Key of the instance. The same key with the same input starts nothing new. Default: a UUID.
    #[arg(short, long)]
    pub key: Option<String>,
    /// Tenant of the instance.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Wait this long for the end, and show the instance. Exits with code 1 if it did not complete,
    /// and with code 5 if it still runs.
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<String>,
}

/// `quipu flow list`.
#[derive(Debug, Args)]
pub struct InstancesArgs {
    /// The flow whose instances are listed.
    pub flow: Option<String>,
    /// Only instances that changed from this time on: an age (30m, 7d), a date in UTC (2026-11-01)
    /// or a time (2026-11-01T09:00Z). Without this or --unfinished, the flow's whole history is read.
    #[arg(long, allow_hyphen_values = true, value_name = "TIME", requires = "flow")]
    pub since: Option<String>,
    /// Only instances that have not ended.
    #[arg(long, requires = "flow")]
    pub unfinished: bool,
    /// Only instances in this state, such as `running` or `compensation_failed`.
    #[arg(long, requires = "flow")]
    pub state: Option<FlowState>,
    /// List at most this many instances.
    #[arg(short = 'n', long, default_value_t = 100, value_name = "N", requires = "flow")]
    pub count: usize,
}

fn json(text: &str) -> Result<Value, String> {
    let value = serde_json::from_str(text).map_err(|error| format!("expected JSON: {error}"))?;
    check_integers(text.as_bytes()).map_err(|error| error.to_string())?;
    Ok(value)
}
