//! Matches subscription patterns against topic names.
//!
//! Parsing a pattern can take a thousand times longer than its size suggests, and every topic must
//! be matched against it. The work therefore runs on a blocking thread, and only once for all
//! members with the same patterns. Members that keep submitting new patterns are throttled to a
//! fraction of one processor, which their users get in turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_metadata::Image;
use quipu_node::error::RouteError;
use quipu_runtime::{Clock, run_blocking};
use quipu_types::{MetadataVersion, TopicId, limits};
use regex::bytes::{RegexBuilder, RegexSet, RegexSetBuilder};
use regex_syntax::ast::{self, Ast, Flag};
use tokio::sync::OwnedMutexGuard;

use crate::GroupError;

/// Maximum number of subscriptions whose compiled patterns are cached: a few tens of MiB at worst.
const CACHED_MAX: usize = 32;
/// After one member's patterns have been processed, the next member waits for this multiple of the
/// time that the processing took.
const PAUSE_FACTOR: u32 = 3;

/// A cache of the members' patterns and the topics that they match.
#[derive(Debug, Default)]
pub(crate) struct Patterns {
    entries: Mutex<BTreeMap<Vec<String>, CacheEntry>>,
    /// The earliest time at which the next member's patterns may be processed. The lock is held
    /// during processing.
    next: Arc<tokio::sync::Mutex<Duration>>,
    /// A queue for each user. Only the first member in each waits for `next`.
    queues: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

#[derive(Clone, Debug)]
struct CacheEntry {
    compiled: RegexSet,
    /// The metadata version against which the topics were matched.
    image: MetadataVersion,
    topics: Arc<[TopicId]>,
}

/// A permit to process one member's patterns. It is held until the work is done, even if the member
/// stops waiting. Dropping it sets the time at which the next member may start.
struct Permit {
    next: OwnedMutexGuard<Duration>,
    clock: Clock,
    started_at: Duration,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let now = self.clock.monotonic();
        *self.next = now + now.saturating_sub(self.started_at) * PAUSE_FACTOR;
    }
}

impl Patterns {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Vec<String>, CacheEntry>> {
        self.entries.lock()
    }

    /// The topics that match any of the patterns, sorted. Internal topics never match.
    ///
    /// Calls are serialized and throttled. Users take turns, however many calls each of them makes.
    ///
    /// # Errors
    /// `InvalidSubscription`, which identifies the invalid pattern.
    pub(crate) async fn topics(
        &self,
        user: &str,
        patterns: &[String],
        image: &Arc<Image>,
        clock: &Clock,
    ) -> Result<Arc<[TopicId]>, GroupError> {
        if let Some(topics) = self.cached_topics(patterns, image) {
            return Ok(topics);
        }

        let _turn = self.queue_of(user).lock_owned().await;
        let next = Arc::clone(&self.next).lock_owned().await;
        // An earlier call may have had the same patterns.
        if let Some(topics) = self.cached_topics(patterns, image) {
            return Ok(topics);
        }

        tokio::time::sleep(next.saturating_sub(clock.monotonic())).await;
        let permit = Permit { next, clock: clock.clone(), started_at: clock.monotonic() };
        self.match_topics(patterns, image, permit).await
    }

    fn queue_of(&self, user: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(user).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(user.to_owned(), Arc::downgrade(&queue));
        queue
    }

    /// The result of [`Self::topics`], if it is known without matching.
    pub(crate) fn cached_topics(
        &self,
        patterns: &[String],
        image: &Image,
    ) -> Option<Arc<[TopicId]>> {
        if patterns.is_empty() {
            return Some(Arc::default());
        }
        self.entries()
            .get(patterns)
            .filter(|entry| entry.image == image.version)
            .map(|entry| Arc::clone(&entry.topics))
    }

    /// Matches the patterns on a blocking thread, and caches the result. `permit` is dropped once
    /// that work is done.
    async fn match_topics(
        &self,
        patterns: &[String],
        image: &Arc<Image>,
        permit: Permit,
    ) -> Result<Arc<[TopicId]>, GroupError> {
        let compiled = self.entries().get(patterns).map(|entry| entry.compiled.clone());
        let texts = patterns.to_vec();
        let image = Arc::clone(image);
        let work = move || -> Result<_, GroupError> {
            let _permit = permit;
            let compiled = match compiled {
                Some(compiled) => compiled,
                None => compile(&texts)?,
            };
            // Match with a clone, so that the regex's match cache is freed with it.
            let topics = matching(compiled.clone(), &image);
            Ok((texts, CacheEntry { compiled, image: image.version, topics }))
        };

        let (patterns, entry) =
            run_blocking(work).await.map_err(|_| GroupError::Route(RouteError::Stopping))??;

        let topics = Arc::clone(&entry.topics);
        let mut entries = self.entries();
        if entries.len() >= CACHED_MAX && !entries.contains_key(&patterns) {
            entries.clear();
        }
        entries.insert(patterns, entry);
        Ok(topics)
    }
}

/// Compiles the patterns to match whole names. They form one set, so that one size limit covers all
/// of them.
///
/// Names are ASCII, so Unicode is off. Ignoring the case of one Unicode class can take a million
/// steps, which no size limit bounds.
pub(crate) fn compile(patterns: &[String]) -> Result<RegexSet, GroupError> {
    let invalid = GroupError::InvalidSubscription;
    let last_line =
        |error: &str| error.lines().last().unwrap_or("not a regular expression").to_owned();
    for pattern in patterns {
        if enables_unicode(pattern) {
            let reason = "topic names are ASCII, so remove the flag u";
            return Err(invalid(format!("pattern {pattern:?}: {reason}")));
        }
        // First parse each pattern alone, so that a stray parenthesis cannot escape the group that
        // wraps it. With a size limit of zero the pattern is only parsed, not compiled.
        let parsed = RegexBuilder::new(pattern).unicode(false).size_limit(0).build();
        if let Err(regex::Error::Syntax(error)) = parsed {
            return Err(invalid(format!("pattern {pattern:?}: {}", last_line(&error))));
        }
    }

    let anchored = patterns.iter().map(|pattern| format!("^(?:{pattern})$"));
    let limit = limits::SUBSCRIPTION_COMPILED_BYTES_MAX;
    RegexSetBuilder::new(anchored).unicode(false).size_limit(limit).build().map_err(|error| {
        let what = "the patterns of the subscription";
        invalid(if let regex::Error::CompiledTooBig(limit) = error {
            format!("{what} take more than {limit} bytes when compiled")
        } else {
            format!("{what}: {}", last_line(&error.to_string()))
        })
    })
}

fn enables_unicode(pattern: &str) -> bool {
    let parsed = ast::parse::Parser::new().parse(pattern);
    parsed.is_ok_and(|tree| ast::visit(&tree, RejectUnicode).is_err())
}

/// Fails at the first place that sets the flag `u`.
struct RejectUnicode;

impl ast::Visitor for RejectUnicode {
    type Output = ();
    type Err = ();

    fn visit_pre(&mut self, node: &Ast) -> Result<(), ()> {
        let flags = if let Ast::Flags(set) = node {
            Some(&set.flags)
        } else if let Ast::Group(group) = node {
            group.flags()
        } else {
            None
        };
        let is_set = flags.and_then(|flags| flags.flag_state(Flag::Unicode)) == Some(true);
        if is_set { Err(()) } else { Ok(()) }
    }

    fn finish(self) -> Result<(), ()> {
        Ok(())
    }
}

fn matching(patterns: RegexSet, image: &Image) -> Arc<[TopicId]> {
    let topics =
        image.listed_topics().filter(|topic| patterns.is_match(topic.name.as_str().as_bytes()));
    let mut ids: Vec<TopicId> = topics.map(|topic| topic.id).collect();
    ids.sort();
    ids.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn a_pattern_is_over_whole_names() {
        let patterns = compile(&texts(&["court|fees", "x"])).expect("valid");
        assert!(["court", "fees", "x"].iter().all(|name| patterns.is_match(name.as_bytes())));
        assert!(
            ["court.case", "late-fees", "xx"]
                .iter()
                .all(|name| !patterns.is_match(name.as_bytes()))
        );
    }

    #[test]
    fn classes_are_ascii() {
        for pattern in [r"(?i)\p{Any}", r"[\x00-\x{10FFFF}]", r"(?iu)\w", r"a|(?u:\w)"] {
            assert!(compile(&texts(&[pattern])).is_err(), "{pattern}");
        }
        assert!(compile(&texts(&[r"(?i)\w{1,249}[^a].*"])).expect("valid").is_match(b"Fees.1"));
    }

    #[tokio::test]
    async fn patterns_are_compiled_once_for_all_members_and_images() {
        let cache = Patterns::default();
        let patterns = texts(&["a.*", "b"]);
        let clock = Clock::fixed(0);
        let first = Arc::new(Image::default());
        assert!(cache.topics("ana", &patterns, &first, &clock).await.is_ok());
        // Cache the compiled set under a pattern that cannot compile. From now on only a cache hit
        // can succeed.
        let compiled = cache.entries().remove(&patterns).expect("kept");
        let broken = texts(&["("]);
        cache.entries().insert(broken.clone(), compiled);
        let mut next = Image::clone(&first);
        next.version = MetadataVersion::new(7);
        let next = Arc::new(next);
        for image in [&first, &next, &next] {
            assert!(cache.topics("ana", &broken, image, &clock).await.is_ok());
        }
        assert_eq!(cache.entries()[&broken].image, next.version);
    }

    #[tokio::test(start_paused = true)]
    async fn members_bring_patterns_one_after_the_other_with_pauses() {
        let cache = Patterns::default();
        let image = Arc::new(Image::default());
        let clock = Clock::fixed(0);
        let next = Arc::clone(&cache.next).lock_owned().await;
        let permit = Permit { next, clock: clock.clone(), started_at: clock.monotonic() };
        tokio::time::advance(Duration::from_secs(2)).await;
        drop(permit);
        let started_at = clock.monotonic();
        assert!(cache.topics("ana", &texts(&["a"]), &image, &clock).await.is_ok());
        assert!(clock.monotonic() - started_at >= Duration::from_secs(6));
        let started_at = clock.monotonic();
        assert!(cache.topics("ana", &texts(&["a"]), &image, &clock).await.is_ok());
        assert_eq!(clock.monotonic(), started_at, "cached patterns are not throttled");
    }

    #[tokio::test(start_paused = true)]
    async fn users_take_turns() {
        let cache = Patterns::default();
        let image = Arc::new(Image::default());
        let clock = Clock::fixed(0);
        *cache.next.lock().await = clock.monotonic() + Duration::from_secs(1);

        let served = Mutex::new(Vec::new());
        let submit = async |user: &'static str| {
            assert!(cache.topics(user, &texts(&["("]), &image, &clock).await.is_err());
            served.lock().push(user);
        };
        let calls = [submit("eve"), submit("eve"), submit("eve"), submit("ana")];
        futures::future::join_all(calls).await;
        assert_eq!(served.lock().last(), Some(&"eve"));
    }

    #[tokio::test]
    async fn few_subscriptions_are_kept() {
        let cache = Patterns::default();
        let image = Arc::new(Image::default());
        let clock = Clock::fixed(0);
        for number in 0..3 * CACHED_MAX {
            assert!(cache.topics("ana", &[number.to_string()], &image, &clock).await.is_ok());
            assert!((1..=CACHED_MAX).contains(&cache.entries().len()));
        }
    }
}
