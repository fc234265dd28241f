//! One unsettled record, and how deliveries and verdicts change it. The order of variants and
//! fields is persisted (`docs/formats/queues.md`).

use quipu_types::queue::{SettleOutcome, Verdict};
use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{Admitted, Delivery, NO_KEY, Rules, Settlement};

/// The size of the largest encoded entry, with its offset.
pub(crate) const ENTRY_BYTES_MAX: usize = 41;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) visible_at: TimestampMs,
    /// The lock of the last delivery. It is kept after it has ended, to recognise a repeated verdict.
    #[serde(with = "postcard::fixint::be")]
    pub(crate) lock: u32,
    #[serde(with = "postcard::fixint::be")]
    pub(crate) key_hash: u32,
    #[serde(with = "postcard::fixint::be")]
    pub(crate) bytes: u32,
    /// The time from which the record's age counts, in seconds.
    #[serde(with = "postcard::fixint::be")]
    pub(crate) since: u32,
    pub(crate) deliveries: u16,
    pub(crate) phase: Phase,
    health: Health,
}

const _: () = assert!(size_of::<Entry>() == 32);

/// What last set the entry's `visible_at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Admitted,
    /// The record was delivered. Its holder may settle it even after `visible_at`, until it is
    /// delivered again.
    Locked,
    Nacked,
    Deferred,
}

/// How often a record's lock has expired since its last nack, which suggests that the record
/// crashes its receivers. `Exhausted` replaces the count once the record must become a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Health {
    Normal,
    ExpiredOnce,
    ExpiredRepeatedly,
    Exhausted,
}

impl Entry {
    pub(crate) fn new(
        &Admitted { visible_at, key_hash, bytes, since, deliveries, .. }: &Admitted,
    ) -> Self {
        Self {
            visible_at,
            lock: 0,
            key_hash,
            bytes,
            since,
            deliveries,
            phase: Phase::Admitted,
            health: Health::Normal,
        }
    }

    pub(crate) fn to_admitted(self, offset: Offset) -> Admitted {
        let Self { visible_at, key_hash, bytes, since, deliveries, .. } = self;
        Admitted { offset, visible_at, key_hash, bytes, since, deliveries }
    }

    pub(crate) fn to_delivery(self, offset: Offset, rules: Rules) -> Delivery {
        Delivery {
            offset,
            lock: self.lock.into(),
            deliveries: self.deliveries.into(),
            is_exhausted: self.is_exhausted(),
            is_alone: self.is_alone(rules),
        }
    }

    pub(crate) fn is_locked(self, now: TimestampMs) -> bool {
        self.phase == Phase::Locked && self.visible_at > now
    }

    /// Whether a marker can stand for the entry until its pause ends.
    pub(crate) fn is_postponable(self) -> bool {
        matches!(self.phase, Phase::Nacked | Phase::Deferred)
            && self.key_hash == NO_KEY
            && !self.is_exhausted()
    }

    /// The entry while an operator stores its dead letter. No handler will get the record, so it
    /// leaves the order of its key.
    pub(crate) fn dead_lettered(self, lock: u32, now: TimestampMs, rules: Rules) -> Self {
        Self { key_hash: NO_KEY, health: Health::Exhausted, ..self }.delivered(lock, now, rules)
    }

    pub(crate) fn hidden_until(self, time: TimestampMs) -> Self {
        Self { visible_at: self.visible_at.max(time), ..self }
    }

    pub(crate) fn is_exhausted(self) -> bool {
        self.health == Health::Exhausted
    }

    /// Whether the record must be delivered alone, because it may crash its receiver. That is the
    /// case after repeated expired locks. On the last delivery, one expired lock is enough: another
    /// crash would also use up the last delivery of the records that were received with it.
    pub(crate) fn is_alone(self, rules: Rules) -> bool {
        self.health == Health::ExpiredRepeatedly
            || (self.health == Health::ExpiredOnce && rules.is_limit_reached(self.deliveries))
    }

    /// The entry after its next delivery.
    pub(crate) fn delivered(self, lock: u32, now: TimestampMs, rules: Rules) -> Self {
        // If the entry is still locked, the lock of its previous delivery has expired.
        let health = match (self.phase, self.health) {
            _ if rules.is_limit_reached(self.deliveries) => Health::Exhausted,
            (Phase::Locked, Health::Normal) => Health::ExpiredOnce,
            (Phase::Locked, Health::ExpiredOnce) => Health::ExpiredRepeatedly,
            (_, unchanged) => unchanged,
        };

        let deliveries = if health == Health::Exhausted {
            self.deliveries
        } else {
            self.deliveries.saturating_add(1)
        };
        let visible_at = after(now, rules.lock_ms);
        Self { visible_at, lock, deliveries, phase: Phase::Locked, health, ..self }
    }

    /// Applies a verdict. If an ack is `Done`, the caller removes the entry.
    pub(crate) fn settle(
        &mut self,
        settlement: Settlement,
        now: TimestampMs,
        rules: Rules,
    ) -> SettleOutcome {
        let Settlement { offset, lock, verdict, pause_ms } = settlement;
        if lock != u64::from(self.lock)
            && !quipu_failpoint::is_planted("plant.queues.lock-unchecked")
        {
            return SettleOutcome::LockLost;
        }

        let renewed_lock_end = self.visible_at.max(after(now, rules.lock_ms));
        let is_last_delivery = self.is_exhausted() || rules.is_limit_reached(self.deliveries);
        match (self.phase, verdict) {
            // The caller repeats a verdict whose response was lost.
            (Phase::Nacked, Verdict::Nack) | (Phase::Deferred, Verdict::Defer) => {}
            (Phase::Admitted | Phase::Nacked | Phase::Deferred, _) => {
                return SettleOutcome::LockLost;
            }
            (Phase::Locked, Verdict::Ack) => {}
            (Phase::Locked, Verdict::Renew) => self.visible_at = renewed_lock_end,
            (Phase::Locked, Verdict::Defer) => {
                if !self.is_exhausted() {
                    self.deliveries = self.deliveries.saturating_sub(1);
                }
                self.visible_at = after(now, pause_ms.unwrap_or(0));
                self.phase = Phase::Deferred;
            }
            (Phase::Locked, Verdict::Nack) if !is_last_delivery => {
                let pause_ms = pause_ms.unwrap_or_else(|| rules.pause_ms(offset, self.deliveries));
                self.visible_at = after(now, pause_ms);
                self.phase = Phase::Nacked;
                // A nack shows that the record has not crashed its receiver, so earlier expired
                // locks no longer count.
                self.health = Health::Normal;
            }
            (Phase::Locked, Verdict::Nack | Verdict::Reject) => {
                // Renew the lock, because its holder must now store the dead letter.
                self.visible_at = renewed_lock_end;
                self.health = Health::Exhausted;
                return SettleOutcome::Exhausted;
            }
        }
        SettleOutcome::Done
    }
}

fn after(now: TimestampMs, ms: u64) -> TimestampMs {
    TimestampMs::new(now.get().saturating_add_unsigned(ms))
}
