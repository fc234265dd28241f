//! Long fuzzing runs, which mutate inputs until the time is up or an invariant is violated.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quipu_runtime::Clock;

use crate::{Mutator, Target, Verdict, caught};

/// Maximum size of a job's pool of inputs to mutate. The pool holds the corpus plus inputs accepted
/// during the run.
const POPULATION_MAX: usize = 200;
/// An input that takes longer than this twice in a row also counts as a failure. A single slow run
/// can be caused by other processes on the machine.
const INPUT_TIME_MAX: Duration = Duration::from_secs(5);

/// What to run, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct FuzzRun {
    /// The target.
    pub target: &'static Target,
    /// The duration of the run.
    pub time: Duration,
    /// The random seed of the first job. Each further job derives its own seed.
    pub seed: u64,
    /// The number of threads.
    pub jobs: u64,
}

/// An input that violates an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The input.
    pub input: Vec<u8>,
    /// The panic's message and location.
    pub words: String,
}

/// The progress of a run, observable while it is running.
#[derive(Debug, Default)]
pub struct Watch {
    /// Inputs tried.
    pub tried: AtomicU64,
    /// Inputs accepted.
    pub accepted: AtomicU64,
    is_over: AtomicBool,
    found: Mutex<Option<Finding>>,
}

/// Runs the fuzzer. `each` is called regularly with the elapsed time.
#[must_use]
pub fn hunt(
    hunt: FuzzRun,
    corpus: &[Vec<u8>],
    watch: &Watch,
    each: &(dyn Fn(Duration) + Sync),
) -> Option<Finding> {
    std::thread::scope(|scope| {
        for job in 0..hunt.jobs {
            scope.spawn(move || work(hunt, job, corpus, watch, each));
        }
    });
    watch.found.lock().expect("no code panics while holding this lock").take()
}

fn work(
    hunt: FuzzRun,
    job: u64,
    corpus: &[Vec<u8>],
    watch: &Watch,
    each: &(dyn Fn(Duration) + Sync),
) {
    let begun = Clock::thread_instant();
    let mut mutator = Mutator::seeded(hunt.seed.wrapping_add(job << 32));
    let mut inputs = corpus.to_vec();
    while !watch.is_over.load(Ordering::Relaxed) && begun.elapsed() < hunt.time {
        let Some(input) = mutator.next(&inputs) else { return };
        let timed = || {
            let started = begun.elapsed();
            let outcome = caught(|| (hunt.target.run)(&input));
            (outcome, begun.elapsed().saturating_sub(started))
        };
        let (outcome, took) = match timed() {
            (Ok(_), took) if took > INPUT_TIME_MAX => timed(),
            first => first,
        };
        watch.tried.fetch_add(1, Ordering::Relaxed);
        match outcome {
            Ok(_) if took > INPUT_TIME_MAX => {
                return watch.tell(Finding { input, words: format!("the input took {took:?}") });
            }
            Ok(Verdict::Accepted) => {
                watch.accepted.fetch_add(1, Ordering::Relaxed);
                keep(&mut mutator, &mut inputs, corpus.len(), input);
            }
            Ok(Verdict::Refused) => {}
            Err(words) => return watch.tell(Finding { input, words }),
        }
        each(begun.elapsed());
    }
}

/// Adds an accepted input to the pool of inputs to mutate. Corpus inputs are never replaced.
fn keep(mutator: &mut Mutator, inputs: &mut Vec<Vec<u8>>, fixed: usize, input: Vec<u8>) {
    if inputs.len() < POPULATION_MAX.max(fixed + 1) {
        inputs.push(input);
    } else {
        let place = fixed + mutator.below(inputs.len() - fixed);
        inputs[place] = input;
    }
}

impl Watch {
    fn tell(&self, finding: Finding) {
        self.is_over.store(true, Ordering::Relaxed);
        self.found.lock().expect("no code panics while holding this lock").get_or_insert(finding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static TARGET: Target = Target {
        name: "test",
        covers: "",
        run: |input| {
            assert!(!input.contains(&b'!'), "broken");
            Verdict::when(input.len() > 2)
        },
        seeds: Vec::new,
    };

    #[test]
    fn a_violated_invariant_is_found_and_the_same_seed_finds_it_again() {
        let run = || {
            let time = Duration::from_secs(60);
            let watch = Watch::default();
            let what = FuzzRun { target: &TARGET, time, seed: 3, jobs: 1 };
            (hunt(what, &[b"abc".to_vec()], &watch, &|_| {}), watch.tried.into_inner())
        };
        let (found, tried) = run();
        let finding = found.clone().expect("the fuzzer finds the failing byte");
        assert!(finding.input.contains(&b'!') && finding.words.contains("broken"));
        assert_eq!(run(), (found, tried));
    }
}
