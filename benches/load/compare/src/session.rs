//! One benchmark session: rounds over the scenarios, with the systems taking turns.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;

use crate::cluster::{Cluster, System};
use crate::generator::{self, Done, Job};
use crate::judge::{self, Sample};
use crate::kafka_tools::KafkaTools;
use crate::nemesis::{self, Nemesis};
use crate::options::Options;
use crate::outcome::Outcome;
use crate::results::{Results, Session};
use crate::scenario::{self, Client, Contender, Scenario, Step};
use crate::shell::{bar, run, say};
use crate::{machine, probe, quiet, report, shell, warm_up};

/// Runs the session that the command line describes.
pub(crate) fn session(options: Options) -> Result<()> {
    if let Some(dir) = &options.report {
        let results = Results::open(dir);
        return report::write(
            &results,
            &results.load()?,
            &scenario::all(&with_all_peers(&options)),
        );
    }
    if options.scenario == ["list"] {
        for scenario in scenario::all(&with_all_peers(&options)) {
            say(&format!("{:20} {}", scenario.name, scenario.title));
        }
        return Ok(());
    }
    ensure!(options.runs > 0 && options.seconds > 0, "--runs and --seconds must be at least 1");
    let mut scenarios = scenario::chosen(&options)?;
    if !options.no_steering && !scenarios.iter().any(|it| it.name == "physical-limit") {
        scenarios.push(steering(&options));
    }
    // Fail on a busy machine before anything is started.
    quiet::check(options.even_if_busy, None)?;
    shell::stop_on_signals()?;
    let mut bench = Bench::new(options)?;
    let outcome = bench.rounds(&scenarios);
    // Report the completed measurements even if the rest failed.
    bench.finish(&scenarios)?;
    outcome
}

fn with_all_peers(options: &Options) -> Options {
    use clap::ValueEnum;
    Options { peers: crate::options::Peer::value_variants().to_vec(), ..options.clone() }
}

/// A scenario with small and large batches. Both are needed to fit the cost per batch (K) and the
/// cost per byte (k).
fn steering(options: &Options) -> Scenario {
    let limit = scenario::all(options).into_iter().find(|it| it.name == "physical-limit");
    let mut limit =
        limit.expect("the physical-limit scenario needs no peer, so it is always listed");
    let seconds = Some(options.seconds.min(10));
    for contender in &mut limit.contenders {
        contender.steps.retain(|step| ["batch-4k", "batch-256k"].contains(&step.name));
        contender.steps.iter_mut().for_each(|step| step.seconds = seconds);
    }
    let (name, title) = ("steering".to_owned(), "K and k: small and large batches".to_owned());
    Scenario { name, title, claims: Vec::new(), ..limit }
}

struct Bench {
    options: Options,
    results: Results,
    session: Session,
    data: PathBuf,
    bar: ProgressBar,
    tools: Option<KafkaTools>,
    /// Whether the JVM of the tools was replaced after a failure, and has lost its warm-up.
    are_tools_cold: bool,
    /// The warm Kafka that Kafka's tools use in every round, while other systems run.
    suspended: Option<Cluster>,
}

impl Bench {
    fn new(options: Options) -> Result<Self> {
        let when = jiff::Zoned::now().strftime("%Y-%m-%dT%H-%M-%S").to_string();
        let results = Results::create(&options, &when)?;
        let data = data_dir(&options)?;
        say(&format!("results: {}; data: {}", results.dir().display(), data.display()));
        say("measuring the limits of the machine");
        let probe = probe::probe(&data).context("measure the machine")?;
        results.write("machine/probe.json", &serde_json::to_string_pretty(&probe)?)?;
        let mut git = std::process::Command::new("git");
        let commit = run(git.args(["describe", "--always", "--dirty"])).unwrap_or_default();
        let session = Session {
            when,
            machine: machine::summary(),
            commit: commit.trim().to_owned(),
            command: std::env::args().skip(1).collect::<Vec<_>>().join(" "),
            probe: Some(probe),
            samples: Vec::new(),
            failures: Vec::new(),
            peers: options.peers.iter().map(|peer| format!("{peer:?}").to_lowercase()).collect(),
        };
        let bar = ProgressBar::hidden();
        Ok(Self {
            options,
            results,
            session,
            data,
            bar,
            tools: None,
            are_tools_cold: false,
            suspended: None,
        })
    }

    /// Rounds are the outermost loop, so that a period in which the machine is slow affects all
    /// scenarios alike. Within a round the systems run back to back.
    fn rounds(&mut self, scenarios: &[Scenario]) -> Result<()> {
        let contenders: usize = scenarios.iter().map(|scenario| scenario.contenders.len()).sum();
        self.bar = bar(u64::from(self.options.runs) * u64::try_from(contenders)?);
        for number in 1..=self.options.runs {
            for scenario in scenarios {
                self.round(number, scenario)?;
            }
        }
        self.bar.finish_and_clear();
        Ok(())
    }

    fn round(&mut self, number: u32, scenario: &Scenario) -> Result<()> {
        // These contenders differ only in the settings of their topics.
        let share_servers = |one: &Contender, next: &Contender| {
            (one.system.is_kafka() && next.system.is_kafka())
                || (one.system == next.system && scenario.uses_kafka_tools())
        };
        for contenders in scenario.contenders.chunk_by(share_servers) {
            shell::check_not_stopped()?;
            let turn = format!("{}, {}, run {number}", scenario.name, contenders[0].name);
            self.bar.set_message(turn.clone());
            if let Err(error) = self.turn(number, scenario, contenders) {
                self.fail(format!("{turn}: {error:#}"));
            }
            self.bar.inc(u64::try_from(contenders.len())?);
        }
        Ok(())
    }

    fn fail(&mut self, text: String) {
        self.bar.suspend(|| say(&text));
        self.session.failures.push(text);
    }

    /// Measures contenders that share their servers.
    fn turn(&mut self, number: u32, scenario: &Scenario, contenders: &[Contender]) -> Result<()> {
        let is_kept = contenders[0].system.is_kafka() && scenario.uses_kafka_tools();
        settle_disk();
        let mut cluster = match self.suspended.take_if(|_| is_kept) {
            Some(cluster) => cluster.resume().map(|()| cluster)?,
            None => self.start(number, scenario, &contenders[0])?,
        };
        for contender in contenders {
            shell::check_not_stopped()?;
            if let Err(error) = self.measure(number, &scenario.name, contender, &mut cluster) {
                let (name, tails) = (&contender.name, cluster.tails());
                self.fail(format!("{}, {name}, run {number}: {error:#}{tails}", scenario.name));
            }
        }
        if is_kept {
            self.tools()?.delete_topic(&mut cluster)?;
            cluster.suspend()?;
            self.suspended = Some(cluster);
        }
        Ok(())
    }

    /// Starts fresh servers and warms them.
    fn start(&mut self, number: u32, scenario: &Scenario, first: &Contender) -> Result<Cluster> {
        let busy =
            quiet::check(self.options.even_if_busy, self.tools.as_ref().map(KafkaTools::pid))?;
        let dir = self.data.join(format!("{}-{}-{number}", scenario.name, first.name));
        let mut cluster =
            Cluster::start(first.system, &self.options, &dir, scenario.uses_kafka_tools())?;
        cluster.marks.extend(busy);
        let out = self.results.dir().join(format!("runs/{}/warm-up/{number}", scenario.name));
        if first.system.is_kafka() {
            self.warm_jvm(scenario, &mut cluster, &out).context("warm up")?;
        } else if scenario.uses_kafka_tools() {
            let step = Step { seconds: Some(self.options.warm_up()), ..first.steps[0].clone() };
            self.step(number, &mut cluster, &step, &Done::new(), &out).context("warm up")?;
        }
        Ok(cluster)
    }

    /// Repeats a pass of short loads until the throughput stops rising, or marks the servers.
    fn warm_jvm(&mut self, scenario: &Scenario, cluster: &mut Cluster, out: &Path) -> Result<()> {
        std::fs::create_dir_all(out)?;
        let mut log = std::fs::File::create(out.join("passes.txt"))?;
        let (started, limit) = (Instant::now(), self.options.jvm_warm_up_max);
        let mut means = Vec::new();
        while !warm_up::has_settled(&means) {
            if started.elapsed().as_secs() >= limit {
                cluster.marks.push(warm_up::UNSETTLED.to_owned());
                break;
            }
            let mut done = Done::new();
            for (system, step) in scenario::warm_up_pass(scenario) {
                cluster.system = system;
                let (_, outcome) = self.step(1, cluster, &step, &done, out)?;
                if step.client == Client::Generator {
                    cluster.topic = Some(step.topic(system));
                    self.tools()?.delete_topic(cluster)?;
                }
                done.push((step, outcome));
            }
            let rates: Vec<f64> = done.iter().map(|(_, it)| it.throughput().0).collect();
            let (mean, seconds) = (warm_up::geometric_mean(&rates), started.elapsed().as_secs());
            means.push(mean);
            let line =
                format!("warm-up, {seconds} s: {mean:.0} records/s, the mean of {rates:.0?}");
            self.bar.suspend(|| say(&line));
            writeln!(log, "{line}")?;
        }
        Ok(())
    }

    fn tools(&mut self) -> Result<&mut KafkaTools> {
        self.are_tools_cold |= self.tools.take_if(KafkaTools::has_exited).is_some();
        let (dir, log) = (self.data.join("tools"), self.results.dir().join("kafka-tools.log"));
        let tools = self.tools.take().map_or_else(|| KafkaTools::start(&dir, &log), Ok)?;
        Ok(self.tools.insert(tools))
    }

    /// Runs the steps of a contender.
    fn measure(
        &mut self,
        number: u32,
        scenario: &str,
        contender: &Contender,
        cluster: &mut Cluster,
    ) -> Result<()> {
        if let Some(tools) = &mut self.tools {
            tools.delete_topic(cluster)?;
        }
        settle_disk();
        cluster.system = contender.system;
        self.results.configuration(cluster)?;
        let mut done = Done::new();
        for step in &contender.steps {
            let place = format!("runs/{scenario}/{}/{number}/{}", contender.name, step.name);
            let out = self.results.dir().join(&place);
            let (kills, outcome) = self.step(number, cluster, step, &done, &out)?;
            let mut marks =
                judge::marks(contender.system, &outcome, &cluster.marks, !kills.is_empty());
            if self.are_tools_cold && step.client != Client::Generator {
                marks.push("the client's JVM was restarted after a failure".to_owned());
            }
            let sample = Sample {
                scenario: scenario.to_owned(),
                contender: contender.name.clone(),
                system: contender.system.slug().to_owned(),
                version: cluster.version.clone(),
                step: step.name.to_owned(),
                run: number,
                record_bytes: step.record_bytes,
                partitions: step.partitions,
                kills,
                marks,
                outcome: outcome.clone(),
                dir: place,
            };
            self.print_sample(contender.system, &sample);
            self.session.samples.push(sample);
            // Save now, so that an interrupted session keeps its results.
            self.results.save(&self.session)?;
            done.push((step.clone(), outcome));
        }
        Ok(())
    }

    /// Runs one load. Returns the times of its kills, and its outcome.
    fn step(
        &mut self,
        round: u32,
        cluster: &mut Cluster,
        step: &Step,
        done: &Done,
        out: &Path,
    ) -> Result<(Vec<u64>, Outcome)> {
        let mut step = step.clone();
        if step.kills > 0 {
            step.seconds = Some(nemesis::seconds(step.kills));
        }
        let seconds = generator::seconds(&step, &self.options);
        // Allow a moment for connecting and creating topics before the load starts.
        let first_kill = Duration::from_secs(self.options.warm_up() + 3);
        let mut nemesis = Nemesis::new(step.kills, first_kill, round);
        let outcome = match step.client {
            Client::Generator => {
                let job = Job { options: &self.options, cluster, step: &step, done, out };
                job.start()?.wait(|| nemesis.act(cluster))
            }
            Client::Producer { payload, properties } => {
                self.tools()?.produce(cluster, &step, payload, properties, seconds)
            }
            Client::Consumer => {
                let (_, written) = done.last().expect("a consumer follows a producer");
                self.tools()?.consume(cluster, &step, written.acked, seconds)
            }
        };
        Ok((nemesis.kills, outcome.with_context(|| format!("step {}", step.name))?))
    }

    fn print_sample(&self, system: System, sample: &Sample) {
        let it = &sample.outcome;
        let (records, megabytes) = it.throughput();
        let shown = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), report::digits);
        let text = format!(
            "{} {} {} #{}: {records:.0} records/s ({megabytes:.1} MB/s) for {:.1} s, publish p50 \
             {:.2} p99 {:.2} ms, {} CPU-s/GB, {} bytes written per byte, {}{}",
            sample.scenario,
            sample.contender,
            sample.step,
            sample.run,
            it.usage.seconds,
            it.publish.p50_ms,
            it.publish.p99_ms,
            shown(it.cpu_s_per_gb()),
            shown(it.written_per_byte()),
            flushes(sample),
            marked(sample),
        );
        let steering = system.is_ours().then(|| report::steering_line(sample, &self.session));
        self.bar.suspend(|| {
            say(&text);
            if let Some(line) = steering.flatten() {
                say(&format!("    {line}"));
            }
        });
    }

    fn finish(self, scenarios: &[Scenario]) -> Result<()> {
        drop((self.tools, self.suspended));
        self.results.save(&self.session)?;
        report::write(&self.results, &self.session, scenarios)?;
        // Empty by now, unless the servers' directories are kept.
        drop(std::fs::remove_dir(&self.data));
        say(&format!("report: {}", self.results.dir().join("report.md").display()));
        ensure!(!self.session.samples.is_empty(), "nothing was measured");
        Ok(())
    }
}

fn flushes(sample: &Sample) -> String {
    let flushes = sample.outcome.usage.disk.as_ref().map_or(0, |disk| disk.flushes);
    let per_flush = sample.outcome.acks_per_flush();
    per_flush.map_or_else(
        || format!("{flushes} flushes"),
        |per_flush| format!("{flushes} flushes ({per_flush:.1} acks each)"),
    )
}

fn marked(sample: &Sample) -> String {
    match sample.marks.as_slice() {
        [] => String::new(),
        marks => format!(" [{}]", marks.join("; ")),
    }
}

/// Flushes dirty data from earlier runs, so that it does not affect later ones.
fn settle_disk() {
    rustix::fs::sync();
}

fn data_dir(options: &Options) -> Result<PathBuf> {
    let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
    let base = options.data.clone().unwrap_or_else(|| home.join(".cache/quipu/bench"));
    let dir = std::path::absolute(base)?.join(std::process::id().to_string());
    std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_claim_names_a_contender_and_its_step() {
        let options = Options::parse_from(["bench", "--peers", "nats,kafka,rabbitmq,redis"]);
        let scenarios = scenario::all(&options);
        assert!(scenarios.len() > 15);
        for scenario in &scenarios {
            for claim in &scenario.claims {
                for name in std::iter::once(&claim.ours).chain(&claim.theirs) {
                    let contender = scenario.contenders.iter().find(|it| it.name == *name);
                    let steps =
                        &contender.expect("the claim names a contender of its scenario").steps;
                    assert!(steps.iter().any(|step| step.name == claim.step), "{scenario:?}");
                }
            }
        }
    }

    #[test]
    fn a_scenario_is_chosen_by_name_or_beginning() {
        let chosen = |names: &str| {
            let options = Options::parse_from(["bench", "--scenario", names]);
            scenario::chosen(&options).map(|found| found.len())
        };
        assert_eq!(chosen("nats-always-1").expect("the scenario exists"), 1);
        assert_eq!(chosen("nats-").expect("scenarios with this prefix exist"), 5);
        assert!(chosen("kafka-default-12").is_err(), "Kafka is not in --peers");
    }
}
