//! One run: load, faults, healing, final reads, verdict.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quipu_client::{Client, ErrorCode};
use quipu_testkit::SlowDisk;
use quipu_types::limits::BACKUP_IDLE_MAX;

use crate::checker::{Checker, Report, Verdict};
use crate::cluster::{Cluster, FaultEquipment, Lab};
use crate::figures::Figures;
use crate::history::{Event, FETCHES, GROUPS, LOG, Limits, Phase, Reader, Recorder, Start, TAILS};
use crate::initial_state::{Condition, Conditions, InitialState};
use crate::nemesis::{Kind, Needs, Nemesis, Plan, Remarks};
use crate::page;
use crate::patience::Patience;
use crate::say::say;
use crate::services::{BEHAVIORS, QUEUE_BEHAVIORS, SAGA_BEHAVIORS, STREAM_BEHAVIOR, Services};
use crate::soak::{self, Backups, Usage};
use crate::transactions::{self, Transactions};
use crate::workload::{self, Workload};

/// Interval for polling the number of acknowledged records.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the load continues after all faults are healed.
const AFTERMATH: Duration = Duration::from_secs(4);
/// Timeout for the history to be written completely to disk.
const WRITE_WAIT: Duration = Duration::from_secs(60);
/// Minimum required number of acknowledged records per second. Two busy cores achieve this rate.
const ACKED_PER_SECOND: u64 = 166;
/// A run with a low rate requires only this share of its appends to be acknowledged. A run
/// continues until it has the required records, so a higher share would prolong it without faults.
const ACKED_PERCENT_OF_RATE: u64 = 67;
/// A soak run requires one committed transaction in this many seconds, and other runs one in every
/// second. A transaction needs several shards, and with all faults one of them is often down.
const SOAK_SECONDS_PER_TRANSACTION: u64 = 10;
/// Minimum required number of commits by Kafka members. They make up to five per second.
const KAFKA_COMMITS_MIN: u64 = 20;
/// Minimum required number of fetches of released records under load, if the topics are archived.
const COLD_READS_MIN: u64 = 5;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Determines the fault plan and all other random choices.
    pub seed: u64,
    /// How long load and faults last.
    pub time: Duration,
    /// Number of nodes.
    pub nodes: u64,
    /// The state of the cluster when load and faults begin.
    pub conditions: Conditions,
    /// The faults to choose from. Faults that the machine does not support are skipped.
    pub kinds: Vec<Kind>,
    /// Parent of the run's directory, which is named after the seed.
    pub dir: PathBuf,
    /// Provides a network namespace per node. If `None`, all nodes run on loopback.
    pub lab: Option<Lab>,
    /// Keeps the nodes' data.
    pub keep: bool,
    /// Deletes the history of a valid run.
    pub lean: bool,
    /// Maximum number of appends per second, across all producers.
    pub rate: u32,
    /// Requires TLS and logins on all links.
    pub tls: bool,
    /// Adds periodic backups, and requires that the nodes' use of resources levels off.
    pub soak: bool,
}

impl Options {
    fn run_dir(&self) -> PathBuf {
        self.dir.join(self.seed.to_string())
    }
}

/// The result of a run.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Outcome {
    /// The directory of the run.
    pub dir: PathBuf,
    /// The seed of the run.
    pub seed: u64,
    /// How long load and faults lasted.
    pub seconds: u64,
    /// The state of the cluster when load and faults began.
    pub initial_state: InitialState,
    /// The checker's report.
    pub report: Report,
    /// Measurements of each fault's impact.
    pub figures: Figures,
    /// Descriptions of node behaviour that no fault explains: a node exited, or kept running when
    /// it should have exited. With TLS, also a failed rotation or a denied call. On a slow
    /// cluster, also an election or a failed burst. In a soak run, also a resource whose use grows,
    /// or a backup that is missing or damaged.
    pub deaths: Vec<String>,
    /// Descriptions of node exits and refusals that a fault explains.
    pub notes: Vec<String>,
    /// The trends of the resources and the number of backups in a soak run.
    pub measurements: Vec<String>,
    /// What the options ask for and this machine cannot provide, each with the reason.
    pub not_run: Vec<String>,
}

impl Outcome {
    /// The checker's verdict, or invalid if a node exited unexpectedly.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.deaths.is_empty() { self.report.verdict } else { Verdict::Invalid }
    }
}

/// Performs one run.
///
/// # Errors
/// Fails if the cluster does not start or does not heal, or if the history cannot be written. The
/// run is then inconclusive, and its partial output stays in its directory.
pub async fn run(options: &Options) -> Result<Outcome> {
    let dir = options.run_dir();
    if dir.exists() {
        bail!("{} already exists: delete it, or use another seed", dir.display());
    }
    let state = initial_state(options);
    let patience = patience_for(&options.kinds);
    let is_mixed = !options.kinds.iter().all(|kind| kind.is_slowness());
    if patience == Patience::Patient && is_mixed {
        bail!("the family slowness needs a run of its own: omit the other faults");
    }
    std::fs::create_dir_all(&dir)?;
    let kinds = possible(options, &state);
    let mut plan = match patience {
        Patience::Usual => Plan::draw(options.seed, options.time, &kinds),
        Patience::Patient => Plan::in_turn(options.seed, options.time, &kinds),
    };
    if state.has_wrong_clocks() {
        plan = plan.with_wrong_clocks(options.seed, options.time);
    }
    if options.soak {
        plan = plan.without_restarts_after(soak::restarts_end(options.time));
    }
    let history = dir.join("history.jsonl");
    let transactions_min = if state.has_transactions() { transactions_min(options) } else { 0 };
    let limits = match patience {
        Patience::Usual => Limits { transactions_min, ..limits(options, &plan) },
        Patience::Patient => patient_limits(&plan, &state),
    };
    let cold_reads_min = if state.has_archive() { COLD_READS_MIN } else { 0 };
    let limits = Limits { kafka_commits_min: KAFKA_COMMITS_MIN, cold_reads_min, ..limits };
    let start = Start { limits: limits.clone(), ..Start::named(&name(options)) };
    let (recorder, recording) = Recorder::create(&history, start)?;
    let lab = options.lab.clone();
    let gear = gear(&kinds, &state);
    let mut cluster = Cluster::lay_out(&dir, options.nodes, lab, gear, &state)?;
    if options.tls {
        cluster.secure(&dir.join("certs"))?;
    }
    say(&format!("{}: {} faults planned", name(options), plan.steps().len()));
    say(&format!("initial state: {state}"));
    let mut behaviors = Vec::new();
    behaviors.extend(BEHAVIORS.into_iter().filter(|_| state.has_services()));
    behaviors.extend(QUEUE_BEHAVIORS.into_iter().filter(|_| state.has_queues()));
    behaviors.extend(state.has_streams().then_some(STREAM_BEHAVIOR));
    behaviors.extend(SAGA_BEHAVIORS.into_iter().filter(|_| state.has_sagas()));
    let services =
        (!behaviors.is_empty()).then(|| Services::start(behaviors, &recorder, &cluster, &dir));
    let services = services.transpose()?;
    state.reach(&mut cluster, options.seed).await?;
    if options.tls {
        workload::grant(&cluster).await?;
    }
    let transactions = state.has_transactions().then(|| Transactions::start(&recorder, &cluster));
    let remarks =
        Box::pin(load(&mut cluster, &plan, &recorder, services, transactions, options, &limits))
            .await?;
    drop(recorder);
    let written = tokio::task::spawn_blocking(move || recording.finish());
    let written = tokio::time::timeout(WRITE_WAIT, written).await;
    written.context("a task still holds the recorder")???;
    let outcome = judge(&history, options, state, remarks)?;
    if outcome.verdict() == Verdict::Valid {
        if !options.keep {
            cluster.remove()?;
        }
        if options.lean {
            std::fs::remove_file(&history)?;
        }
    }
    Ok(outcome)
}

/// The names of the workloads in a run that begins with these conditions.
#[must_use]
pub fn workloads(conditions: &[Condition]) -> Vec<&'static str> {
    let added = conditions.iter().copied().flat_map(workloads_of);
    [LOG, FETCHES, GROUPS].into_iter().chain(added).collect()
}

/// The names of the workloads that a condition adds. The test of slow clusters runs them all.
#[must_use]
pub fn workloads_of(condition: Condition) -> Vec<&'static str> {
    match condition {
        Condition::Services => BEHAVIORS.map(|it| it.name).to_vec(),
        Condition::Queues => QUEUE_BEHAVIORS.map(|it| it.name).to_vec(),
        Condition::Streams => vec![STREAM_BEHAVIOR.name],
        Condition::Sagas => SAGA_BEHAVIORS.map(|it| it.name).to_vec(),
        Condition::Transactions => vec![transactions::GROUP],
        Condition::Grown
        | Condition::WrongClocks
        | Condition::SmallDisks
        | Condition::Restarted
        | Condition::Archive
        | Condition::DefaultSettings => Vec::new(),
    }
}

fn patience_for(kinds: &[Kind]) -> Patience {
    if kinds.iter().any(|kind| kind.is_slowness()) { Patience::Patient } else { Patience::Usual }
}

fn name(options: &Options) -> String {
    let kinds: Vec<&str> = options.kinds.iter().map(|kind| kind.name()).collect();
    let tls = if options.tls { " over TLS" } else { "" };
    format!("seed {}{tls} with {}", options.seed, kinds.join(", "))
}

/// The initial state that the seed selects, without the parts that this machine does not support.
fn initial_state(options: &Options) -> InitialState {
    let state = InitialState::draw(options.seed, options.nodes, &options.conditions);
    match state.has_wrong_clocks().then(|| clocks_obstacle(options)).flatten() {
        None => state,
        Some(why) => {
            say(&format!("SKIPPED, clocks that are wrong from the start: {why}"));
            state.with_right_clocks()
        }
    }
}

/// Returns the reason why the clocks must be correct in this run, if any.
fn clocks_obstacle(options: &Options) -> Option<String> {
    let uses_queues = |it: &Condition| matches!(it, Condition::Queues | Condition::Sagas);
    if matches!(&options.conditions, Conditions::Exactly(all) if all.iter().any(uses_queues)) {
        return Some("with queues, they would make records early or late".to_owned());
    }
    if patience_for(&options.kinds) == Patience::Patient {
        return Some("on a slow cluster, correcting them could cause elections".to_owned());
    }
    let of_tls = options.tls.then(|| "with --tls, they would make certificates invalid".to_owned());
    of_tls.or_else(FaultEquipment::clocks_obstacle)
}

/// Returns the faults that this machine supports, and prints the faults that are skipped.
fn possible(options: &Options, state: &InitialState) -> Vec<Kind> {
    let wants_clocks = options.kinds.iter().any(|kind| kind.needs() == Needs::Clocks);
    let clocks_obstacle = wants_clocks.then(|| clocks_obstacle(options)).flatten();
    if let Some(why) = &clocks_obstacle {
        say(&format!("clock faults are unavailable: {why}"));
    }
    // A soak run stalls the processes of its queue and its sagas.
    let has_services = state.has_services() || (options.soak && state.has_queues());
    let can = |kind: &Kind| {
        let has = match kind.needs() {
            Needs::Nothing => true,
            Needs::Lab | Needs::Iptables | Needs::Layers | Needs::Flushes => {
                machine_obstacle(kind.needs(), options).is_none()
            }
            Needs::Clocks => clocks_obstacle.is_none(),
            Needs::Tls => options.tls,
            Needs::Archive => state.has_archive(),
            Needs::Services => has_services,
            Needs::Remote => has_services && options.lab.is_some(),
        };
        // Corruption is detected within 20 s only if checkpoints are frequent.
        let is_seen = !state.has_default_settings() || kind.family() != "rot";
        // The cluster that runs on the copies would sweep objects that the restored one needs.
        let fits_archive = !state.has_archive() || *kind != Kind::RestoredAll;
        let fits_tls = !options.tls || kind.fits_tls();
        has && kind.fits(options.nodes) && is_seen && fits_archive && fits_tls
    };
    let (possible, left_out): (Vec<Kind>, Vec<Kind>) = options.kinds.iter().partition(|it| can(it));
    if !left_out.is_empty() {
        let names: Vec<&str> = left_out.iter().map(|kind| kind.name()).collect();
        say(&format!("SKIPPED, not supported in this run: {}", names.join(", ")));
    }
    possible
}

/// Returns the reason why this machine cannot provide what a fault needs, if any.
fn machine_obstacle(needs: Needs, options: &Options) -> Option<String> {
    match needs {
        Needs::Nothing | Needs::Services | Needs::Tls | Needs::Archive => None,
        Needs::Clocks => FaultEquipment::clocks_obstacle(),
        Needs::Flushes => SlowDisk::unavailable_reason(),
        Needs::Lab | Needs::Remote | Needs::Iptables | Needs::Layers if options.lab.is_none() => {
            Some(Lab::unavailable_reason().unwrap_or("the nodes run on loopback").to_owned())
        }
        Needs::Lab | Needs::Remote => None,
        Needs::Iptables => (!Lab::has_iptables()).then(|| "iptables is not installed".to_owned()),
        Needs::Layers => FaultEquipment::layers_obstacle().map(str::to_owned),
    }
}

/// Describes the faults and conditions that the options name and this machine cannot provide.
fn not_run(options: &Options) -> Vec<String> {
    let mut wanted: Vec<(&str, Needs)> = Vec::new();
    for kind in options.kinds.iter().filter(|kind| kind.fits(options.nodes)) {
        wanted.push((kind.name(), kind.needs()));
    }
    if let Conditions::Exactly(conditions) = &options.conditions {
        if conditions.contains(&Condition::SmallDisks) {
            wanted.push(("small-disks", Needs::Lab));
        }
        if conditions.contains(&Condition::WrongClocks) {
            wanted.push(("wrong-clocks", Needs::Clocks));
        }
    }

    let mut by_reason: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, needs) in wanted {
        if let Some(why) = machine_obstacle(needs, options) {
            by_reason.entry(why).or_default().push(name);
        }
    }
    by_reason.iter().map(|(why, names)| format!("it omitted {}: {why}", names.join(", "))).collect()
}

/// The extra equipment that nodes need for the selected faults.
fn gear(kinds: &[Kind], state: &InitialState) -> FaultEquipment {
    let has = |needs| kinds.iter().any(|kind| kind.needs() == needs);
    let has_clocks = has(Needs::Clocks) || state.has_wrong_clocks();
    FaultEquipment {
        has_clocks,
        has_layers: has(Needs::Layers),
        has_slow_flushes: has(Needs::Flushes),
        patience: patience_for(kinds),
    }
}

/// The minimum coverage for a run of this length to be conclusive. It never exceeds the coverage
/// that a release run requires.
fn limits(options: &Options, plan: &Plan) -> Limits {
    let full = Limits::default();
    let planned = u64::try_from(plan.steps().len()).unwrap_or(u64::MAX);
    let hits_leaders = plan.steps().iter().any(|step| step.kind.is_for_leaders());

    let hits_only_bucket = planned > 0 && plan.steps().iter().all(|step| step.kind.is_of_bucket());
    let workloads =
        if hits_only_bucket { vec![LOG.to_owned(), TAILS.to_owned()] } else { Vec::new() };

    let acked_share = u64::from(options.rate) * ACKED_PERCENT_OF_RATE / 100;
    let acked_per_second = ACKED_PER_SECOND.min(acked_share);

    Limits {
        acked_min: full.acked_min.min(options.time.as_secs() * acked_per_second),
        // Require only two thirds of the planned faults, because a fault may find no target when
        // its time comes.
        faults_min: full.faults_min.min(planned * 2 / 3),
        leader_faults_min: full.leader_faults_min.min(u64::from(hits_leaders)),
        workloads,
        ..full
    }
}

/// The minimum number of committed transactions in a run that has their workload.
fn transactions_min(options: &Options) -> u64 {
    let seconds_each = if options.soak { SOAK_SECONDS_PER_TRANSACTION } else { 1 };
    options.time.as_secs() / seconds_each
}

/// The limits for a slow cluster. No rate is required, but every fault must take effect, and every
/// workload must make progress during each.
fn patient_limits(plan: &Plan, state: &InitialState) -> Limits {
    Limits {
        acked_min: 0,
        faults_min: plan.steps().len() as u64,
        leader_faults_min: 0,
        window_ms: 0,
        workloads: workloads(&state.conditions).into_iter().map(str::to_owned).collect(),
        ..Limits::default()
    }
}

async fn load(
    cluster: &mut Cluster,
    plan: &Plan,
    recorder: &Recorder,
    services: Option<Services>,
    transactions: Option<Transactions>,
    options: &Options,
    limits: &Limits,
) -> Result<Remarks> {
    let phase = |phase| recorder.observe(None, Event::Phase(phase));
    phase(Phase::Load);
    let end = tokio::time::Instant::now() + options.time;
    let load = Workload::start(recorder, cluster, options.seed, options.rate).await?;
    let dir = options.run_dir();
    let backups =
        options.soak.then(|| Backups::start(cluster.operator(), &dir, end)).transpose()?;
    let usage = if options.soak {
        Some(Box::pin(Usage::start(cluster.operator(), &dir, options.time)).await?)
    } else {
        None
    };
    let nemesis = Nemesis::new(recorder.clone(), load.leads(), services.as_ref(), usage);
    let mut remarks = nemesis.follow(plan, cluster).await?;
    tokio::time::sleep_until(end).await;
    if load.has_released_early() {
        // The records may be lost, so the final reads would time out before there is a verdict.
        say("a replica has released unarchived records; the run ends without final reads");
        load.stop().await?;
        return Ok(remarks);
    }
    // Extend the load until it has done enough, because a slow machine does less in the same time.
    let latest = end + 5 * options.time;
    while !load.has_reached(limits) && tokio::time::Instant::now() < latest {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    phase(Phase::Healed);
    let client = cluster.wait_ready().await?;
    tokio::time::sleep(AFTERMATH).await;
    let acked = load.acked();
    phase(Phase::LoadStopped);
    load.stop().await?;
    Box::pin(end_workloads(recorder, cluster, &client, services, transactions, options)).await?;
    say(&format!("{acked} records acknowledged; starting the final reads"));
    phase(Phase::FinalReads);
    workload::finish(recorder, cluster, &client).await?;
    phase(Phase::End);
    if let Some(backups) = backups {
        Box::pin(backups.finish(&mut remarks)).await?;
    }
    Ok(remarks)
}

/// Call it only after the load has stopped. The load can saturate a slow machine, and a service that
/// waits for the commit of each event would then never catch up.
async fn end_workloads(
    recorder: &Recorder,
    cluster: &Cluster,
    client: &Client,
    services: Option<Services>,
    mut transactions: Option<Transactions>,
    options: &Options,
) -> Result<()> {
    if let Some(transactions) = &mut transactions {
        transactions.stop().await?;
    }
    if let Some(services) = &services {
        services.drain(client, options.soak).await?;
    }

    if cluster.has_archive() {
        let hold = if options.soak { BACKUP_IDLE_MAX } else { Duration::ZERO };
        workload::release_all(recorder, cluster, client, hold).await?;
    }

    if let Some(transactions) = transactions {
        transactions.finish().await?;
    }
    if let Some(services) = services {
        services.finish(client).await?;
    }
    Ok(())
}

/// Checks a history and writes `results.json` and `report.html` next to it.
fn judge(
    history: &Path,
    options: &Options,
    initial_state: InitialState,
    remarks: Remarks,
) -> Result<Outcome> {
    let dir = history.parent().context("the history file has no parent directory")?.to_owned();
    let report = Checker::check(Reader::open(history)?)?;
    let figures = Figures::read(Reader::open(history)?)?;
    let (seed, seconds) = (options.seed, options.time.as_secs());
    let Remarks { mut deaths, notes, measurements } = remarks;
    if options.tls {
        deaths.extend(first_denial(history)?);
    }
    let not_run = not_run(options);
    let outcome = Outcome {
        dir,
        seed,
        seconds,
        initial_state,
        report,
        figures,
        deaths,
        notes,
        measurements,
        not_run,
    };
    let dir = &outcome.dir;
    std::fs::write(dir.join("results.json"), serde_json::to_vec_pretty(&outcome)?)?;
    let page = page::render(&page::Course::read(Reader::open(history)?)?, &outcome);
    std::fs::write(dir.join("report.html"), page)?;
    Ok(outcome)
}

/// Describes the first call that was denied. The workload always has valid credentials and the
/// rights that it needs, even on a node that has just started.
fn first_denial(history: &Path) -> Result<Option<String>> {
    let codes = [ErrorCode::Unauthenticated, ErrorCode::CredentialExpired, ErrorCode::Denied];
    for line in Reader::open(history)? {
        let (number, line) = line?;
        if let Event::Fail { error, .. } | Event::Info { error, .. } = line.event
            && codes.iter().any(|code| code.name() == error.code)
        {
            return Ok(Some(format!("a call failed with {} in line {number}", error.code)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(kinds: &str, seconds: u64) -> Options {
        Options {
            seed: 1,
            time: Duration::from_secs(seconds),
            nodes: 3,
            conditions: Conditions::Drawn,
            kinds: Kind::parse(kinds).unwrap(),
            dir: PathBuf::from("runs"),
            lab: None,
            keep: false,
            lean: false,
            rate: 1_000,
            tls: false,
            soak: false,
        }
    }

    #[test]
    fn without_networks_only_processes_are_hit() {
        let usual = InitialState::draw(1, 3, &Conditions::Exactly(Vec::new()));
        let possible = possible(&options("all", 60), &usual);
        assert!(possible.contains(&Kind::KillLeader) && possible.contains(&Kind::Rolling));
        let is_of_processes = |kind: &Kind| matches!(kind.needs(), Needs::Nothing | Needs::Clocks);
        assert!(possible.iter().all(is_of_processes), "{possible:?}");
    }

    #[test]
    fn the_result_names_what_a_run_on_loopback_omits() {
        assert!(not_run(&options("kill,pause", 60)).is_empty());

        let conditions = Conditions::parse("small-disks").unwrap();
        let omitted = not_run(&Options { conditions, ..options("kill,halves", 60) });
        assert_eq!(omitted.len(), 1, "{omitted:?}");
        assert!(omitted[0].starts_with("it omitted halves, small-disks: "), "{omitted:?}");
    }

    #[test]
    fn rotation_needs_tls_and_tls_needs_correct_clocks() {
        let plain = options("rotate,kill-one", 60);
        let usual = InitialState::draw(1, 3, &Conditions::Exactly(Vec::new()));
        assert_eq!(possible(&plain, &usual), [Kind::KillOne]);
        let conditions = Conditions::parse("wrong-clocks").unwrap();
        let tls = Options { tls: true, conditions, ..options("rotate,clock,ports,unread", 60) };
        assert_eq!(possible(&tls, &usual), [Kind::Flood, Kind::Rotate]);
        assert!(!initial_state(&tls).has_wrong_clocks());
    }

    #[test]
    fn a_soak_run_stalls_the_processes_of_its_queue() {
        let queues = InitialState::draw(1, 3, &Conditions::Exactly(vec![Condition::Queues]));
        assert!(possible(&options("asleep", 60), &queues).is_empty());
        let soak = Options { soak: true, ..options("asleep", 60) };
        assert_eq!(possible(&soak, &queues), [Kind::Asleep]);
    }

    #[test]
    fn a_short_run_needs_less_coverage_and_a_long_run_needs_that_of_a_release() {
        let of = |kinds: &str, seconds: u64| {
            let options = options(kinds, seconds);
            limits(&options, &Plan::draw(1, options.time, &options.kinds))
        };
        let (short, long) = (of("kill", 30), of("all", 1200));
        assert_eq!(short.acked_min, 30 * ACKED_PER_SECOND);
        assert!((1..10).contains(&short.faults_min), "{short:?}");
        assert_eq!(long, Limits::default());
        assert_eq!(of("kill-one", 1200).leader_faults_min, 0, "no planned fault targets a leader");
    }

    #[test]
    fn only_a_low_rate_lowers_the_required_records() {
        let required_at = |rate: u32| {
            let options = Options { rate, ..options("kill", 100) };
            limits(&options, &Plan::draw(1, options.time, &options.kinds)).acked_min
        };
        assert_eq!(required_at(50), 3_300);
        assert_eq!(required_at(250), 100 * ACKED_PER_SECOND);
    }
}
