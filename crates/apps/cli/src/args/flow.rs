//! `quipu flow …`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quipu_workflow::{FlowState, check_integers};
use serde_json::Value;

use super::stream::ListPage;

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
    /// Shows the state and the step of an instance. Its starter may do this too.
    ///
    /// With -o raw, only the state is printed.
    #[command(after_help = "Example:\n  quipu flow status order/4711")]
    Status(InstanceId),
    /// Lists the flows, or the instances of one flow, the most recently started first.
    #[command(
        alias = "ls",
        group = clap::ArgGroup::new("paging").args(["count", "cursor"]).multiple(true).requires("flow"),
        after_help = "Examples:\n  quipu flow list\n  \
        quipu flow list order --unfinished --older 7d\n  \
        quipu flow list order --state paused --step charge"
    )]
    List(InstancesArgs),
    /// Counts the instances of a flow by state, step and version.
    ///
    /// With -o raw, only the total is printed.
    #[command(after_help = "Examples:\n  quipu flow count order\n  \
        quipu flow count order --overdue -o raw")]
    Count {
        /// Name of the flow.
        flow: String,
        #[command(flatten)]
        filter: InstanceFilter,
        /// Only instances that have not ended.
        #[arg(long)]
        unfinished: bool,
    },
    /// Sends a signal to instances. A signal that arrives before its step is kept.
    #[command(
        after_help = "Examples:\n  quipu flow signal permit/17 approved '{\"by\":\"ana\"}'\n  \
        quipu flow signal permit approved --step review --tenant north"
    )]
    Signal {
        #[command(flatten)]
        targets: InstanceTargets,
        /// Name of the signal.
        name: String,
        /// Its data in JSON, which becomes the output of the step.
        #[arg(default_value = "{}", value_parser = json)]
        data: Value,
    },
    /// Stops instances, and undoes their steps.
    ///
    /// An instance first waits for its running actions. After a pivot has succeeded, it is too late.
    #[command(after_help = "Examples:\n  quipu flow cancel order/4711 --reason duplicate\n  \
        quipu flow cancel order --step payment --older 30d --dry-run")]
    Cancel {
        #[command(flatten)]
        targets: InstanceTargets,
        /// The reason, for the history.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Retries a paused step, a failed compensation, or an overdue instance.
    ///
    /// The new attempts have the same effect key.
    #[command(after_help = "Examples:\n  quipu flow retry order/4711\n  \
        quipu flow retry order --state paused --step charge\n  \
        quipu flow retry order --overdue")]
    Retry(InstanceTargets),
    /// Counts a paused step or a failed compensation as done, and continues.
    #[command(after_help = "Examples:\n  quipu flow skip order/4711 '{\"receipt\":\"R-9\"}'\n  \
        quipu flow skip order --state paused --step notify")]
    Skip {
        #[command(flatten)]
        targets: InstanceTargets,
        /// The output of the paused step in JSON, for the later steps. Without it, a step with
        /// `on_failure: continue` counts as having had no effect.
        #[arg(value_name = "OUTPUT", value_parser = json)]
        step_output: Option<Value>,
    },
    /// Undoes the steps of paused or stopping instances, even after a pivot.
    #[command(after_help = "Examples:\n  quipu flow undo order/4711\n  \
        quipu flow undo order --state paused --older 7d")]
    Undo(InstanceTargets),
    /// Ends instances without undoing their steps.
    #[command(after_help = "Examples:\n  quipu flow terminate order/4711\n  \
        quipu flow terminate order --prefix test- --reason 'load test'")]
    Terminate {
        #[command(flatten)]
        targets: InstanceTargets,
        /// The reason, for the history.
        #[arg(long)]
        reason: Option<String>,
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
    /// Wait this long for the end, and show the instance. Exits with code 1 if it did not complete
    /// or needs an operator, and with code 5 if it still runs.
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<String>,
}

/// `quipu flow list`.
#[derive(Debug, Args)]
pub struct InstancesArgs {
    /// The flow whose instances are listed.
    pub flow: Option<String>,
    #[command(flatten)]
    pub filter: InstanceFilter,
    /// Only instances that have not ended.
    #[arg(long, requires = "flow")]
    pub unfinished: bool,
    #[command(flatten)]
    pub page: ListPage,
}

/// The conditions that an instance must meet.
#[derive(Debug, Args)]
pub struct InstanceFilter {
    /// Only instances in this state, such as `running`, `paused` or `compensation_failed`.
    #[arg(long, requires = "flow")]
    pub state: Option<FlowState>,
    /// Only instances that are at this step, or that failed at it.
    #[arg(long, requires = "flow", value_parser = NonEmptyStringValueParser::new())]
    pub step: Option<String>,
    /// Only instances whose key starts with this.
    #[arg(long, requires = "flow", value_parser = NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
    /// Only instances of this tenant.
    #[arg(long, requires = "flow", value_parser = NonEmptyStringValueParser::new())]
    pub tenant: Option<String>,
    /// Only instances that started at least this long ago, such as 30m or 7d.
    #[arg(long, requires = "flow", value_name = "DURATION")]
    pub older: Option<String>,
    /// Only instances whose next event is more than 5 minutes late.
    #[arg(long, requires = "flow")]
    pub overdue: bool,
}

/// The instances that get a verb.
#[derive(Debug, Args)]
pub struct InstanceTargets {
    /// One instance, or a flow with filters that select some of its unfinished instances.
    #[arg(value_name = "FLOW[/KEY]")]
    pub flow: String,
    #[command(flatten)]
    pub filter: InstanceFilter,
    /// Select all unfinished instances of the flow.
    #[arg(long)]
    pub all: bool,
    /// If the same login repeats the command with this id, no instance gets it twice.
    #[arg(long, value_name = "ID")]
    pub request_id: Option<String>,
    /// Only show what is selected.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

fn json(text: &str) -> Result<Value, String> {
    let value = quipu_json::from_str(text).map_err(|error| format!("expected JSON: {error}"))?;
    check_integers(text.as_bytes()).map_err(|error| error.to_string())?;
    Ok(value)
}
