//! What the events of a labelled stream add up to.

use sha2::{Digest, Sha256};

use super::Entry;
use super::label::{Label, Phase};
use crate::record::Record;
use crate::{Offset, TimestampMs};

pub(super) const TENANT_HEADER: &str = "ce_tenant";

/// A stream that has a label and its first event, and is not deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Labelled {
    /// The latest label.
    pub label: Label,
    /// The last revision.
    pub head: u64,
    pub first_offset: Offset,
    /// The time of the first event.
    pub created_at: TimestampMs,
    /// The time of the last event.
    pub updated_at: TimestampMs,
    /// The time of the last event that found the stream open. A closed stream closed then.
    pub open_until: TimestampMs,
    /// Stands for the tenant of the first event, which an erasure must not leave behind.
    pub tenant_hash: u128,
}

/// What a [`Labelled`] stream keeps of its first event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// See [`Labelled::created_at`].
    pub created_at: TimestampMs,
    /// See [`Labelled::tenant_hash`].
    pub tenant_hash: u128,
}

impl Origin {
    /// The origin of the stream with this first event.
    #[must_use]
    pub fn of(first: &Record) -> Self {
        Self { created_at: first.timestamp, tenant_hash: tenant_of(first).map_or(0, tenant_hash) }
    }
}

impl Labelled {
    /// The stream with this origin, before it [follows](Self::follow) its first label.
    #[must_use]
    pub fn new(first_offset: Offset, origin: Origin) -> Self {
        Self {
            label: Label { phase: Phase::Open, due: None, text: String::new() },
            head: 0,
            first_offset,
            created_at: origin.created_at,
            updated_at: origin.created_at,
            open_until: origin.created_at,
            tenant_hash: origin.tenant_hash,
        }
    }

    /// The stream after a later event, unless that deletes it.
    #[must_use]
    pub fn follow(mut self, event: &Record) -> Option<Self> {
        let head = Entry::of(event)?.head;
        if head.is_deleted {
            return None;
        }

        self.head = head.revision;
        self.updated_at = event.timestamp;
        if self.label.phase.is_open() {
            self.open_until = event.timestamp;
        }
        if let Some(label) = Label::of(event) {
            self.label = label;
        }
        Some(self)
    }

    /// The stream with these retained events.
    #[must_use]
    pub fn fold(events: &[(Offset, Record)]) -> Option<Self> {
        let (first_offset, first) = events.first()?;
        let has_label = events.iter().any(|(_, event)| Label::of(event).is_some());
        if !has_label || Entry::of(first)?.head.revision != 1 {
            return None;
        }
        let new = Self::new(*first_offset, Origin::of(first));
        events.iter().try_fold(new, |stream, (_, event)| stream.follow(event))
    }
}

pub(super) fn tenant_of(event: &Record) -> Option<&str> {
    str::from_utf8(event.header(TENANT_HEADER).flatten()?).ok()
}

pub(super) fn tenant_hash(tenant: &str) -> u128 {
    let hash = Sha256::digest(tenant.as_bytes());
    u128::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

/// The name of the stream of a stored event.
#[must_use]
pub fn name_of(event: &Record) -> String {
    String::from_utf8_lossy(event.key.as_deref().unwrap_or_default()).into_owned()
}
