//! Tracks what clients proposed, how often, and which responses they got.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_types::{EntryId, ShardId};

/// All proposals of one shard, keyed by their bytes, which are unique.
#[derive(Default)]
pub(crate) struct Proposals {
    all: BTreeMap<Bytes, Proposal>,
}

#[derive(Default)]
struct Proposal {
    /// How often it was proposed.
    attempts: u32,
    /// How many of these attempts were rejected without effect.
    refused: u32,
    /// How often it occurs in the log.
    found: u32,
    /// Whether a client received a success response for the proposal.
    is_promised: bool,
}

impl Proposals {
    /// The number of distinct proposals.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Records that a client is about to propose a command.
    pub(crate) fn attempt(&mut self, command: &Bytes) {
        self.all.entry(command.clone()).or_default().attempts += 1;
    }

    /// Records that an attempt was rejected without effect.
    pub(crate) fn refused(&mut self, shard: ShardId, command: &Bytes) -> Result<(), String> {
        let proposal = self.all.entry(command.clone()).or_default();
        proposal.refused += 1;
        proposal.check(shard)
    }

    /// Records that a client received a success response that did not include the command's index.
    pub(crate) fn promised(&mut self, command: &Bytes) {
        self.all.entry(command.clone()).or_default().is_promised = true;
    }

    /// Checks that every command reported as successful is in the log.
    pub(crate) fn check_end(&self, shard: ShardId) -> Result<(), String> {
        let lost = self.all.values().filter(|one| one.is_promised && one.found == 0).count();
        if lost == 0 {
            return Ok(());
        }
        Err(format!("shard {shard} lost {lost} commands that were acknowledged as successful"))
    }

    /// Records that a command is in the log.
    pub(crate) fn found(
        &mut self,
        shard: ShardId,
        command: &Bytes,
        id: EntryId,
    ) -> Result<(), String> {
        let proposal = self.all.get_mut(command);
        let proposal = proposal
            .ok_or_else(|| format!("shard {shard} applies {id}, which was never proposed"))?;
        proposal.found += 1;
        proposal.check(shard)
    }
}

impl Proposal {
    /// Checks that rejections plus occurrences in the log do not exceed the attempts.
    fn check(&self, shard: ShardId) -> Result<(), String> {
        let Self { attempts, refused, found, .. } = self;
        if found + refused <= *attempts {
            return Ok(());
        }
        Err(format!(
            "shard {shard} applied a command {found} times, but it was proposed {attempts} times \
             and {refused} of these attempts were rejected without effect"
        ))
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{LogIndex, Term};

    use super::*;

    const SHARD: ShardId = ShardId::new(1);

    fn at(index: u64) -> EntryId {
        EntryId::new(Term::new(1), LogIndex::new(index))
    }

    #[test]
    fn a_command_is_applied_no_more_often_than_it_was_proposed_and_not_refused() {
        let command = Bytes::from_static(b"command");
        let mut proposals = Proposals::default();
        assert!(proposals.found(SHARD, &command, at(1)).is_err(), "the command was never proposed");
        proposals.attempt(&command);
        proposals.attempt(&command);
        assert_eq!(proposals.refused(SHARD, &command), Ok(()));
        assert_eq!(proposals.found(SHARD, &command, at(1)), Ok(()));
        assert!(proposals.found(SHARD, &command, at(2)).is_err(), "one attempt was refused");
    }

    #[test]
    fn an_acknowledged_command_must_be_in_the_log_at_the_end() {
        let command = Bytes::from_static(b"command");
        let mut proposals = Proposals::default();
        proposals.attempt(&command);
        assert_eq!(proposals.check_end(SHARD), Ok(()));
        proposals.promised(&command);
        assert!(proposals.check_end(SHARD).is_err());
        assert_eq!(proposals.found(SHARD, &command, at(1)), Ok(()));
        assert_eq!(proposals.check_end(SHARD), Ok(()));
    }
}
