//! The long set, in parts that each take at most [`Part::time_max`] on two cores.

use std::time::Duration;

use anyhow::Result;
use quipu_failpoint_names::{Finder, PLANTS, Plant};

use crate::inputs::{Inputs, Key};
use crate::jobs::Job;
use crate::lints::{self, Targets};
use crate::python::{self, PythonSuite};
use crate::suites::{self, PROCESSES, Tests};
use crate::{bench, debug, fuzz, packages, soak};

/// A part that takes longer fails, and must be split. The time of its preparation does not count.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(40 * 60);
/// The same for the soak run, which cannot be split: an hour, the final reads and the checker.
const SOAK_TIME_MAX: Duration = Duration::from_secs(90 * 60);

/// How many long tests on real processes run concurrently. They put more load on their nodes than
/// the quick ones.
const PROCESSES_THREADS: usize = 3;

/// A share of the long set that runs alone, and has one row in the results for each run.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    /// What it reads besides the product. In doubt, list too much: after a change of a forgotten
    /// input, the part would still count as passed.
    inputs: &'static [&'static str],
    steps: &'static [Step],
}

/// A source of jobs.
enum Step {
    /// The tests marked as long that [`part_of_test`] assigns to this part.
    LongTests,
    /// The test binaries with these names, which the quick set does not compile.
    Binaries(&'static [&'static str]),
    /// The unit tests of the libraries that the quick set does not compile.
    Libraries,
    /// The lints of all code, the documentation of private items, and the packaged crates.
    Compilers,
    Python(&'static PythonSuite, &'static [&'static str]),
    /// The defects that [`part_of_plant`] assigns to this part.
    Plants,
    Fuzzers,
    /// The comparison of a release build with the recorded counts.
    Counts,
    /// An hour of chaos on a release build.
    Soak,
}

const EVERYTHING: &[&str] = &["."];
/// The tests on real processes also run the commands of the documents.
pub(crate) const OF_PROCESSES: &[&str] = &["tests", "docs", "examples", "deploy", "README.md"];
const OF_KAFKA: &[&str] = &["tests/kafka", "docs", "examples", "README.md"];
const OF_APPS: &[&str] = &["tests", "clients", "docs", "examples", "README.md"];
pub(crate) const OF_DEPLOY: &[&str] = &["deploy", "docs", "tests/kafka"];
const OF_PLANTS: &[&str] = &["tests", "jepsen"];

/// Parts that have never run start in this order.
pub(crate) const PARTS: &[Part] = &[
    Part {
        name: "static",
        about: "lints of tests, rustdoc, packaged crates, tests of the test tools",
        inputs: EVERYTHING,
        steps: &[
            Step::Compilers,
            Step::LongTests,
            Step::Libraries,
            Step::Binaries(&["--test=checkers", "--test=checkouts"]),
            Step::Python(&python::OUTCOMES, &[]),
        ],
    },
    seeded("seeds-1", "wide ranges of seeds for storage and the models"),
    seeded("seeds-2", "wide ranges of seeds for simulated clusters"),
    Part {
        name: "processes-1",
        about: "long tests on real nodes: clusters, groups and storage",
        inputs: OF_PROCESSES,
        steps: &[Step::LongTests],
    },
    Part {
        name: "processes-2",
        about: "the other long tests on real nodes",
        inputs: OF_PROCESSES,
        steps: &[Step::LongTests],
    },
    Part {
        name: "archive-1",
        about: "long tests on real nodes whose archive is a shared directory",
        inputs: OF_PROCESSES,
        steps: &[Step::LongTests],
    },
    Part {
        name: "archive-2",
        about: "the archive in an S3 server that fails, with Kafka clients",
        inputs: &["tests/archive", "tests/backup", "tests/kafka"],
        steps: &[Step::Python(&python::ARCHIVE, &[])],
    },
    Part {
        name: "archive-3",
        about: "chaos runs with archived topics and faults of the bucket",
        inputs: &["jepsen"],
        steps: &[Step::LongTests],
    },
    Part {
        name: "timed",
        about: "tests of response times, one at a time",
        inputs: &["tests", "jepsen"],
        steps: &[Step::LongTests, Step::Python(&python::KAFKA, &["--part", "timed"])],
    },
    Part {
        name: "chaos-1",
        about: "chaos runs: restarts, clocks, growth, copied directories",
        inputs: &["jepsen"],
        steps: &[Step::LongTests],
    },
    Part {
        name: "chaos-2",
        about: "the other chaos runs",
        inputs: &["jepsen"],
        steps: &[Step::LongTests],
    },
    Part {
        name: "slow",
        about: "every workload on slow links and with slow flushes",
        inputs: &["tests", "jepsen", "benches"],
        steps: &[Step::LongTests, Step::Python(&python::LINKS, &["--check"])],
    },
    Part {
        name: "kafka-clients",
        about: "Kafka clients and serializers",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "clients"])],
    },
    Part {
        name: "kafka-logins",
        about: "Kafka clients and tools with TLS and logins",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "logins"])],
    },
    Part {
        name: "kafka-frameworks",
        about: "Streams, Flink, Spring, Connect, Debezium, and transactions",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "frameworks"])],
    },
    Part {
        name: "kafka-foreign",
        about: "the tests of librdkafka and rskafka",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "foreign"])],
    },
    Part {
        name: "kafka-groups",
        about: "Kafka clients and the tests of librdkafka with the consumer group protocol",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "groups"])],
    },
    Part {
        name: "kafka-bin",
        about: "the programs of Kafka's bin/, against Quipu and Apache Kafka",
        inputs: OF_KAFKA,
        steps: &[Step::Python(&python::KAFKA, &["--part", "bin"])],
    },
    Part {
        name: "python",
        about: "the Python package, its types and its guides",
        inputs: OF_APPS,
        steps: &[Step::Python(&python::PACKAGE, &[])],
    },
    Part {
        name: "apps-1",
        about: "the console and the Rust examples",
        inputs: OF_APPS,
        steps: &[
            Step::Python(&python::CONSOLE, &[]),
            Step::Binaries(&["--test=programs", "--examples"]),
        ],
    },
    Part {
        name: "apps-2",
        about: "the scenarios, sinks and the restore drill",
        inputs: OF_APPS,
        steps: &[
            Step::Python(&python::SCENARIOS, &[]),
            Step::Python(&python::SINKS, &[]),
            Step::Python(&python::RESTORE_DRILL, &[]),
        ],
    },
    Part {
        name: "benchmark",
        about: "smoke tests of the comparison with other brokers, and of waiting records",
        inputs: &["benches", "tests/kafka"],
        steps: &[
            Step::Python(&python::BENCHMARK, &["--smoke"]),
            Step::Python(&python::WAITS, &["--smoke"]),
        ],
    },
    Part {
        name: "counts",
        about: "instructions, system calls and bytes of a release build",
        inputs: &["benches", "tests/kafka"],
        steps: &[Step::Counts],
    },
    Part {
        name: "packages",
        about: "the chart, Compose, the unit, the deb and the image",
        inputs: EVERYTHING,
        steps: &[Step::Python(&python::DEPLOY, &[])],
    },
    Part {
        name: "alerts",
        about: "dashboards and alerts on a cluster with injected failures",
        inputs: OF_DEPLOY,
        steps: &[Step::Python(&python::ALERTS, &["--drill"])],
    },
    kubernetes("kubernetes-1", &[Step::Python(&python::KUBERNETES, &["--part", "1"])]),
    kubernetes("kubernetes-2", &[Step::Python(&python::KUBERNETES, &["--part", "2"])]),
    kubernetes("kubernetes-3", &[Step::Python(&python::KUBERNETES, &["--part", "3"])]),
    kubernetes("kubernetes-4", &[Step::Python(&python::KUBERNETES, &["--part", "4"])]),
    planted("planted-1", "planted defects that tests without real nodes must detect"),
    planted("planted-2", "planted defects that tests on real nodes must detect"),
    planted("planted-3", "planted defects that chaos runs must detect"),
    seeded("planted-4", "planted defects that the simulator must detect without clients"),
    seeded("planted-5", "planted defects that the simulator must detect with clients"),
    planted("planted-6", "a planted defect of transactions: abandoned connections"),
    planted("planted-7", "a planted defect of transactions: batches outside a transaction"),
    planted("planted-8", "a planted defect of transactions: lost aborted ranges"),
    planted("planted-9", "a planted defect of transactions: reads of open transactions"),
    planted("planted-10", "planted defects that crashes at every failpoint must reveal"),
    Part { name: "fuzz", about: "every fuzz target", inputs: &[], steps: &[Step::Fuzzers] },
    Part {
        name: "soak",
        about: "an hour of all faults, with backups, on five secure nodes of a release build",
        inputs: &["jepsen"],
        steps: &[Step::Soak],
    },
];

const fn seeded(name: &'static str, about: &'static str) -> Part {
    Part { name, about, inputs: &[], steps: &[Step::LongTests] }
}

const fn kubernetes(name: &'static str, steps: &'static [Step]) -> Part {
    Part { name, about: "scenarios of the chart on a real Kubernetes", inputs: OF_DEPLOY, steps }
}

const fn planted(name: &'static str, about: &'static str) -> Part {
    Part { name, about, inputs: OF_PLANTS, steps: &[Step::Plants] }
}

/// The suite of the chaos runs.
const CHAOS: &str = "jepsen: runs";
/// The suite of the simulator.
const SIMULATOR: &str = "crates/testing/sim: seeds";

/// The part of a test that is marked as long. Every test has one, so none can be forgotten.
fn part_of_test(suite: &str, test: &str) -> &'static str {
    let starts_with_any = |prefixes: &[&str]| prefixes.iter().any(|it| test.starts_with(it));
    let chaos_1 = [
        "families::hundreds_of_restarts",
        "families::clocks",
        "families::a_cluster_grown",
        "families::copies",
    ];

    match suite {
        _ if test.split("::").any(|module| module == "timed") => "timed",
        CHAOS | PROCESSES if test.starts_with("slow::") => "slow",
        CHAOS if test.starts_with("families::clients_that_do_not_read") => "timed",
        CHAOS if test.starts_with("archive::") => "archive-3",
        CHAOS if starts_with_any(&chaos_1) => "chaos-1",
        CHAOS => "chaos-2",
        PROCESSES if starts_with_any(&["cluster::", "groups::", "storage::"]) => "processes-1",
        PROCESSES if test.starts_with("archive::") => "archive-1",
        PROCESSES => "processes-2",
        SIMULATOR if starts_with_any(&["l0::planted", "l1::planted"]) => "planted-4",
        SIMULATOR if test.starts_with("l2::planted") => "planted-5",
        SIMULATOR if starts_with_any(&["l1::", "l2::"]) => "seeds-2",
        // It compiles programs, and compares the compiler's messages.
        _ if test.starts_with("signatures::") => "static",
        _ => "seeds-1",
    }
}

/// The part that runs `cargo xtask planted` for a defect, unless a long test plants it.
fn part_of_plant(plant: &Plant) -> Option<&'static str> {
    match plant.finder {
        // The simulator's own test repeats only one seed without the defect, and not all of them.
        Finder::Test("seeds", test) if test.starts_with("l2::") => None,
        // Each of these tests takes minutes, and runs with the defect and without it.
        Finder::Test("processes", test) if test.starts_with("crash_points::") => Some("planted-10"),
        Finder::Test("processes", _) => Some("planted-2"),
        Finder::Chaos(_) | Finder::Reads | Finder::Archive => Some("planted-3"),
        // The search for one of these can take all the time of a part.
        Finder::Transactions => match plant.name {
            "plant.transaction.connection-unchecked" => Some("planted-6"),
            "plant.transaction.entry-unchecked" => Some("planted-7"),
            "plant.transaction.ranges-not-installed" => Some("planted-8"),
            _ => Some("planted-9"),
        },
        Finder::Test(..) => Some("planted-1"),
    }
}

impl Part {
    pub(crate) fn key(&self, inputs: &Inputs) -> Result<Key> {
        // This program decides what a part contains, and how it is built.
        inputs.key(&[self.inputs, &["xtask"]].concat())
    }

    /// The time after which the part fails.
    pub(crate) fn time_max(&self) -> Duration {
        if matches!(self.steps, [Step::Soak]) { SOAK_TIME_MAX } else { TIME_MAX }
    }

    /// Installs and builds what the part needs, and returns its jobs.
    pub(crate) fn prepare(&self) -> Result<Vec<Job>> {
        packages::install()?;
        packages::install_for_tests()?;
        let mut jobs = Vec::new();
        for step in self.steps {
            jobs.extend(step.prepare(self.name)?);
        }
        assert!(!jobs.is_empty(), "the part {} would pass without checking anything", self.name);
        Ok(jobs)
    }
}

impl Step {
    fn prepare(&self, part: &str) -> Result<Vec<Job>> {
        match self {
            Self::LongTests => long_tests(part),
            Self::Binaries(targets) => {
                Ok(suites::build(targets, Tests::All)?.into_iter().map(Job::Tests).collect())
            }
            Self::Libraries => {
                let quick = suites::build(&["--tests"], Tests::All)?;
                let mut suites = suites::build_libraries(Tests::All)?;
                suites.retain(|it| !it.tests.is_empty());
                suites.retain(|it| quick.iter().all(|known| known.name != it.name));
                Ok(suites.into_iter().map(Job::Tests).collect())
            }
            Self::Compilers => Ok(vec![
                Job::Cargo("lints of all code", lints::arguments(Targets::All)),
                Job::Cargo("lints without failpoints", lints::plain_arguments()),
                Job::Cargo("documentation of private items", lints::rustdoc_arguments()),
                Job::Xtask(vec!["verify-crates"]),
            ]),
            Self::Python(suite, args) => {
                suite.prepare()?;
                suite.install_clients(args)?;
                Ok(vec![suite.job(args)])
            }
            Self::Plants => {
                debug::build(&["--tests"])?;
                let plants = PLANTS.iter().filter(|it| part_of_plant(it) == Some(part));
                Ok(plants.map(|plant| Job::Xtask(vec!["planted", "--only", plant.name])).collect())
            }
            Self::Fuzzers => {
                fuzz::build()?;
                Ok(vec![Job::Xtask(vec!["fuzz", "--seconds", "40"])])
            }
            Self::Counts => {
                bench::prepare_counts()?;
                Ok(vec![Job::Xtask(vec!["counts", "--check"])])
            }
            Self::Soak => {
                soak::prepare()?;
                Ok(vec![Job::Xtask(vec!["soak"])])
            }
        }
    }
}

fn long_tests(part: &str) -> Result<Vec<Job>> {
    let mut suites = suites::build(&["--tests"], Tests::Long)?;
    for suite in &mut suites {
        suite.tests.retain(|test| part_of_test(&suite.name, test) == part);
        if part == "timed" || suite.name == CHAOS {
            suite.threads = Some(1);
        } else if suite.name == PROCESSES {
            suite.threads = Some(PROCESSES_THREADS);
        }
    }
    suites.retain(|suite| !suite.tests.is_empty());
    Ok(suites.into_iter().map(Job::Tests).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    fn steps_of(name: &str) -> &'static [Step] {
        PARTS.iter().find(|part| part.name == name).expect("the part exists").steps
    }

    #[test]
    fn every_kind_of_long_test_is_in_a_part_that_runs_long_tests() {
        let cases = [
            (PROCESSES, "security::tls::timed::a", "timed"),
            ("crates/model/group-state: lib", "tests::large::timed::a", "timed"),
            (CHAOS, "families::clients_that_do_not_read", "timed"),
            (CHAOS, "families::clocks_are_wrong", "chaos-1"),
            (CHAOS, "a_new_run", "chaos-2"),
            (CHAOS, "archive::a", "archive-3"),
            (CHAOS, "slow::a", "slow"),
            (PROCESSES, "slow::a", "slow"),
            (PROCESSES, "cluster::a", "processes-1"),
            (PROCESSES, "archive::a", "archive-1"),
            (PROCESSES, "a_new_folder::a", "processes-2"),
            ("crates/sdk/events: events", "signatures::a", "static"),
            (SIMULATOR, "l0::a", "seeds-1"),
            (SIMULATOR, "l2::a", "seeds-2"),
            (SIMULATOR, "l1::planted_faults_are_found", "planted-4"),
            (SIMULATOR, "l2::planted_faults_are_found", "planted-5"),
            ("crates/a/new: crate", "a", "seeds-1"),
        ];
        for (suite, test, part) in cases {
            assert_eq!(part_of_test(suite, test), part, "{suite}: {test}");
            assert!(steps_of(part).iter().any(|step| matches!(step, Step::LongTests)), "{part}");
        }
    }

    #[test]
    fn every_defect_is_in_a_part_that_plants_defects() {
        let of_simulator = include_str!("../../crates/testing/sim/src/l2/plant.rs");
        for plant in PLANTS {
            let is_planted = match part_of_plant(plant) {
                Some(part) => steps_of(part).iter().any(|step| matches!(step, Step::Plants)),
                None => of_simulator.contains(&format!("{:?}", plant.name)),
            };
            assert!(is_planted, "{}", plant.name);
        }
    }

    #[test]
    fn a_defect_of_transactions_has_a_part_of_its_own() {
        for plant in PLANTS.iter().filter(|it| it.finder == Finder::Transactions) {
            let in_part = PLANTS.iter().filter(|it| part_of_plant(it) == part_of_plant(plant));
            assert_eq!(in_part.count(), 1, "{}", plant.name);
        }
    }

    #[test]
    fn every_suite_in_python_is_in_a_part() {
        let steps = Vec::from_iter(PARTS.iter().flat_map(|part| part.steps));
        let files = run::files().expect("the tests run in a git checkout");
        for path in files.iter().filter(|it| it.contains("tests/") && it.ends_with("/run.py")) {
            let runs_it = |step: &&Step| matches!(step, Step::Python(it, _) if it.path == path);
            assert!(steps.iter().any(runs_it), "{path} is in no part");
        }
    }

    #[test]
    fn only_the_soak_run_has_more_time() {
        let longer = PARTS.iter().filter(|part| part.time_max() > TIME_MAX);
        assert_eq!(Vec::from_iter(longer.map(|part| part.name)), ["soak"]);
    }

    #[test]
    fn every_input_exists() {
        for input in PARTS.iter().flat_map(|part| part.inputs) {
            assert!(run::root().join(input).exists(), "{input}");
        }
    }
}
