//! Decodes the kinds of values that the calls between nodes consist of.

use std::fmt::Debug;

use quipu_group_state::GroupName;
use quipu_node::Payload;
use quipu_types::transaction::ParticipantCommand;
use quipu_types::{Offset, PartitionId, Progress};
use serde::de::DeserializeOwned;

use crate::input::shared;
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let bounds = decoded::<Progress>(input);
    if let Some(bounds) = bounds {
        assert!(bounds.log_start() <= bounds.high_watermark());
    }

    let participation = decoded::<(ParticipantCommand, Vec<GroupName>)>(input);
    if let Some((command, _)) = participation {
        let mut stored = Vec::new();
        command.put(&mut stored);
        let is_readable = ParticipantCommand::take(&mut &stored[..]).is_some();
        assert_eq!(command.is_valid(), is_readable);
    }

    let positions = decoded::<Vec<(PartitionId, Option<Offset>)>>(input);
    Verdict::when(bounds.is_some() || participation.is_some() || positions.is_some())
}

fn decoded<T: Payload + DeserializeOwned + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let value = T::decode(shared(input))?;
    assert_eq!(T::decode(value.encode()).as_ref(), Some(&value));
    Some(value)
}

pub(crate) fn seeds() -> Vec<Seed> {
    let bounds = Progress::new(Offset::new(4), Offset::new(9));
    let positions = vec![(PartitionId::default(), Some(Offset::new(5)))];
    vec![("ok-bounds", bounds.encode().to_vec()), ("ok-positions", positions.encode().to_vec())]
}
