//! `quipu-chaos`: injects faults into a cluster under load and checks the resulting history.

use std::io::Write;
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use quipu_jepsen::campaign::Campaign;
use quipu_jepsen::chaos::{self, Options, Outcome};
use quipu_jepsen::checker::Verdict;
use quipu_jepsen::cluster::{CLIENTS, Lab};
use quipu_jepsen::initial_state::Conditions;
use quipu_jepsen::nemesis::Kind;
use quipu_jepsen::table::table;
use tokio::signal::unix::{SignalKind, signal};

/// Length and number of the runs that every change must pass.
const SMOKE_SECONDS: u64 = 120;
const SMOKE_RUNS: u64 = 2;

/// The defaults of a soak run. Its rate gives at most 720,000 appends, which the checker keeps in
/// memory.
const SOAK_SECONDS: &str = "3600";
const SOAK_STATE: &str = "archive,queues,sagas,transactions";
const SOAK_NODES: &str = "5";
const SOAK_RATE: &str = "200";

/// Injects faults into a cluster of real processes under load, heals it, and checks the resulting
/// history.
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(
    name = "quipu-chaos",
    version,
    after_help = "Exit code: 0 if all runs are valid, 1 if a run is invalid, 2 if a run is unknown or did \
         not finish.\nAs root, every node gets its own network and disk. Otherwise only process \
         faults are injected.\n\nExamples:\n  quipu-chaos --time 120 --faults kill,partition \
         --seed 7\n  quipu-chaos --smoke --out /tmp/chaos"
)]
struct Invocation {
    /// Duration of load and faults, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    #[arg(default_value_if("soak", "true", SOAK_SECONDS))]
    time: u64,
    /// Seed that determines the fault schedule. Each further run uses the next seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of runs.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Comma-separated list of faults or fault families to choose from. The family slowness is not
    /// part of all: its faults run in turn, and cannot be combined with others.
    #[arg(long, default_value = "all", value_parser = faults)]
    faults: Faults,
    /// Initial state of the cluster: drawn (chosen by the seed), usual, or a comma-separated list
    /// of grown, wrong-clocks, small-disks, restarted, default-settings, services, queues, streams,
    /// sagas, transactions and archive.
    #[arg(long, value_name = "STATE", default_value = "drawn", value_parser = conditions)]
    #[arg(default_value_if("soak", "true", SOAK_STATE))]
    begin: Conditions,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    #[arg(default_value_if("soak", "true", SOAK_NODES))]
    nodes: u64,
    /// Output directory. Each run gets a subdirectory with its history, report, results and logs.
    #[arg(long, value_name = "DIR", default_value = "chaos")]
    out: PathBuf,
    /// Keeps the nodes' data even after a valid run.
    #[arg(long)]
    keep: bool,
    /// Deletes the history of a valid run, but keeps its results and HTML report.
    #[arg(long)]
    lean: bool,
    /// Maximum number of appends per second, across all producers.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(10..=20_000))]
    #[arg(default_value_if("soak", "true", SOAK_RATE))]
    rate: u32,
    /// Prints a Markdown summary of all runs under these directories and exits.
    #[arg(long, value_name = "DIR", num_args = 1..)]
    summary: Vec<PathBuf>,
    /// Runs the smoke test: the two runs that every change must pass.
    #[arg(long, conflicts_with_all = ["time", "runs"])]
    smoke: bool,
    /// Runs the soak test, which adds backups, and requires that memory, open files and disk use
    /// level off. It implies --tls, and changes the defaults to --time 3600 --nodes 5 --rate 200
    /// --begin archive,queues,sagas,transactions.
    #[arg(long, conflicts_with = "smoke")]
    soak: bool,
    /// Runs on loopback without a separate network and disk per node, even as root.
    #[arg(long)]
    loopback: bool,
    /// Requires TLS and logins on all links, and enables the fault rotate. Excludes wrong clocks,
    /// which make certificates invalid, and the faults intruders and unread, which use plain text.
    #[arg(long)]
    tls: bool,
    /// Removes networks that an interrupted run left behind and exits.
    #[arg(long)]
    clean: bool,
    /// Output format: a human-readable table, or JSON for scripts (one line per run).
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// Name prefix of the network namespaces in which this process was started.
    #[arg(long, hide = true)]
    inside: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Json,
}

/// The faults to choose from.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Faults(Vec<Kind>);

fn faults(list: &str) -> Result<Faults, String> {
    Kind::parse(list).map(Faults).map_err(|error| error.to_string())
}

fn conditions(list: &str) -> Result<Conditions, String> {
    Conditions::parse(list).map_err(|error| error.to_string())
}

impl Invocation {
    fn options(&self) -> Vec<Options> {
        let (runs, time) =
            if self.smoke { (SMOKE_RUNS, SMOKE_SECONDS) } else { (self.runs, self.time) };
        let lab = self.inside.as_deref().map(|prefix| Lab::attach(prefix, self.nodes));
        let run = |number: u64| Options {
            seed: self.seed + number,
            time: Duration::from_secs(time),
            nodes: self.nodes,
            conditions: self.begin.clone(),
            kinds: self.faults.0.clone(),
            dir: self.out.clone(),
            lab: lab.clone(),
            keep: self.keep,
            lean: self.lean,
            rate: self.rate,
            tls: self.tls || self.soak,
            soak: self.soak,
        };
        (0..runs).map(run).collect()
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let invocation = Invocation::parse();
    match dispatch(&invocation).await {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            note(&format!("quipu-chaos: {error:#}"));
            ExitCode::from(2)
        }
    }
}

async fn dispatch(invocation: &Invocation) -> Result<u8> {
    if invocation.clean {
        let names = Lab::sweep()?;
        note(&format!("removed {} networks {}", names.len(), names.join(" ")));
        return Ok(0);
    }
    if !invocation.summary.is_empty() {
        let campaign = Campaign::read(&invocation.summary)?;
        writeln!(std::io::stdout().lock(), "{}", campaign.markdown())?;
        return Ok(0);
    }
    if invocation.inside.is_some() || invocation.loopback {
        return all(invocation).await;
    }
    if let Some(why) = Lab::unavailable_reason() {
        note(&format!("ONLY PROCESS FAULTS ARE INJECTED, and all nodes run on loopback: {why}"));
        return all(invocation).await;
    }
    inside_a_lab(invocation.nodes).await
}

/// Re-executes this program in its own network and mount namespaces, and removes the network
/// afterwards regardless of how the program exits.
async fn inside_a_lab(nodes: u64) -> Result<u8> {
    let lab = Lab::create(nodes)?;
    let ended = again(&lab).await;
    lab.remove();
    let code = ended?.code().context("the run was killed")?;
    Ok(u8::try_from(code)?)
}

async fn again(lab: &Lab) -> Result<ExitStatus> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut child = tokio::process::Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .args(lab.at(CLIENTS))
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .args(["--inside", lab.prefix()])
        .kill_on_drop(true)
        .spawn()
        .context("start in a separate network namespace")?;
    tokio::select! {
        ended = child.wait() => Ok(ended?),
        _ = interrupt.recv() => anyhow::bail!("interrupted"),
        _ = terminate.recv() => anyhow::bail!("terminated by SIGTERM"),
    }
}

async fn all(invocation: &Invocation) -> Result<u8> {
    ensure!(invocation.runs > 0, "--runs must be at least 1");
    let mut worst = Verdict::Valid;
    for options in invocation.options() {
        let verdict = match chaos::run(&options).await {
            Ok(outcome) => show(&outcome, invocation.format)?,
            Err(error) => {
                note(&format!("seed {} did not finish: {error:#}", options.seed));
                Verdict::Unknown
            }
        };
        worst = worst.max(verdict);
    }
    Ok(match worst {
        Verdict::Valid => 0,
        Verdict::Invalid => 1,
        Verdict::Unknown => 2,
    })
}

fn show(outcome: &Outcome, format: Format) -> Result<Verdict> {
    let text = match format {
        Format::Json => serde_json::to_string(outcome)?,
        Format::Table => {
            let history = outcome.dir.join("history.jsonl");
            let mut lines = vec![table(&history, &outcome.report)];
            lines.extend(outcome.deaths.iter().map(|death| format!("invalid because {death}")));
            lines.extend(outcome.notes.iter().map(|note| format!("excused: {note}")));
            lines.extend(outcome.measurements.iter().map(|it| format!("measured: {it}")));
            lines.push(format!("see {}", outcome.dir.join("report.html").display()));
            lines.join("\n")
        }
    };
    writeln!(std::io::stdout().lock(), "{text}").context("print the verdict")?;
    Ok(outcome.verdict())
}

#[expect(
    clippy::print_stderr,
    reason = "this function prints the messages for the user's terminal"
)]
fn note(text: &str) {
    eprintln!("{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Invocation, String> {
        let args = ["quipu-chaos"].iter().chain(args);
        Invocation::try_parse_from(args).map_err(|error| error.to_string())
    }

    #[test]
    fn runs_count_up_from_the_seed_and_draw_from_the_named_faults() {
        let args = ["--time", "30", "--seed", "7", "--runs", "3", "--faults", "kill,pause-one"];
        let options = parse(&args).unwrap().options();
        let seeds: Vec<u64> = options.iter().map(|options| options.seed).collect();
        assert_eq!(seeds, [7, 8, 9]);
        assert_eq!(options[0].time, Duration::from_secs(30));
        let names: Vec<&str> = options[0].kinds.iter().map(|kind| kind.name()).collect();
        assert_eq!(names, ["kill-one", "kill-leader", "kill-all", "pause-one"]);
        assert_eq!(options[0].lab, None);
    }

    #[test]
    fn smoke_is_two_runs_of_two_minutes_with_all_faults() {
        let options = parse(&["--smoke"]).unwrap().options();
        assert_eq!(options.len(), 2);
        assert_eq!(options[0].time, Duration::from_secs(120));
        assert_eq!(options[0].kinds, Kind::parse("all").unwrap());
        assert!(parse(&["--smoke", "--time", "5"]).is_err());
    }

    #[test]
    fn a_soak_run_is_an_hour_on_five_secure_nodes_and_can_be_shortened() {
        let soak = parse(&["--soak"]).unwrap().options().remove(0);
        assert!(soak.soak && soak.tls);
        assert_eq!((soak.time.as_secs(), soak.nodes, soak.rate), (3_600, 5, 200));
        assert_eq!(soak.conditions, Conditions::parse(SOAK_STATE).unwrap());
        assert_eq!(soak.kinds, Kind::parse("all").unwrap());

        assert_eq!(parse(&["--soak", "--time", "60"]).unwrap().time, 60);
        assert_eq!(parse(&[]).unwrap().nodes, 3);
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_a_sentence() {
        assert!(parse(&["--faults", "fire"]).unwrap_err().contains("is not a fault"));
        assert!(parse(&["--begin", "old"]).unwrap_err().contains("is not an initial state"));
        assert!(parse(&["--nodes", "2"]).is_err());
        assert!(parse(&["--time", "soon"]).is_err());
    }

    #[test]
    fn inside_a_lab_the_network_is_the_one_that_was_made() {
        let options = parse(&["--inside", "quipu-chaos-1", "--nodes", "5"]).unwrap().options();
        assert_eq!(options[0].lab, Some(Lab::attach("quipu-chaos-1", 5)));
    }
}
