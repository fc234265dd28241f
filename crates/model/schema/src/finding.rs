//! The parameters and the result of a comparison of two schemas.

use std::fmt;

use crate::error::shorten;
use crate::limits::FINDINGS_MAX;

/// Maximum length of a finding's path, and of each part of a schema that a finding quotes.
pub(crate) const FRAGMENT_BYTES_MAX: usize = 256;

/// The fragment of a schema that has nothing at the path of a finding.
pub(crate) const ABSENT: &str = "";

/// Which schema must read the values of the other. The level `FULL` is one comparison in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The new schema reads values that were written with the old one.
    Backward,
    /// The old schema reads values that are written with the new one.
    Forward,
}

/// How JSON schemas are compared. Avro and Protobuf ignore it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Every value that is valid for the writer, with the reader's defaults filled in, is valid for the
    /// reader.
    Strict,
    /// As `Strict`, but optional properties may be added and removed. This assumes that writers send
    /// only the properties that they declare, and that readers ignore unknown properties.
    Lenient,
}

/// One incompatible change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The kind of change, with Confluent's name if it has one: `TYPE_CHANGED`. As in Confluent's
    /// registry, it describes the step from the writer's schema to the reader's, so in the direction
    /// [`Forward`](Direction::Forward) a property that the new schema adds is reported as removed.
    pub kind: &'static str,
    /// The position in the schema: `#/properties/id/type`.
    pub path: String,
    /// What the old schema has at `path`, shortened. It is empty if that schema has nothing there.
    pub old: String,
    /// What the new schema has at `path`, shortened. It is empty if that schema has nothing there.
    pub new: String,
    /// What to change so that the new schema is accepted.
    pub cure: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, path, old, new, cure } = self;
        let [old, new] =
            [old, new].map(|part| if part.is_empty() { "absent" } else { part.as_str() });
        write!(f, "{kind} at {path} (old: {old}, new: {new}): {cure}")
    }
}

/// The parts of the two schemas that a finding quotes. Each may be [`ABSENT`].
pub(crate) struct Fragments<R, W> {
    pub(crate) reader: R,
    pub(crate) writer: W,
}

/// Collects the findings of a format, which compares a reader's schema with a writer's.
#[derive(Debug)]
pub(crate) struct Findings {
    pub(crate) direction: Direction,
    pub(crate) policy: Policy,
    pub(crate) list: Vec<Finding>,
}

impl Findings {
    pub(crate) fn new(direction: Direction, policy: Policy) -> Self {
        Self { direction, policy, list: Vec::new() }
    }

    /// The text for the direction of this comparison.
    pub(crate) fn by_direction(
        &self,
        backward: &'static str,
        forward: &'static str,
    ) -> &'static str {
        match self.direction {
            Direction::Backward => backward,
            Direction::Forward => forward,
        }
    }

    /// Adds a finding, unless there are [`FINDINGS_MAX`] already.
    pub(crate) fn add(
        &mut self,
        kind: &'static str,
        path: impl fmt::Display,
        fragments: Fragments<impl fmt::Display, impl fmt::Display>,
        cure: impl Into<String>,
    ) {
        if self.list.len() == FINDINGS_MAX {
            return;
        }

        let reader = shorten(fragments.reader, FRAGMENT_BYTES_MAX);
        let writer = shorten(fragments.writer, FRAGMENT_BYTES_MAX);
        let (old, new) = match self.direction {
            Direction::Backward => (writer, reader),
            Direction::Forward => (reader, writer),
        };
        let path = shorten(path, FRAGMENT_BYTES_MAX);
        self.list.push(Finding { kind, path, old, new, cure: cure.into() });
    }
}
