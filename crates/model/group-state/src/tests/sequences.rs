//! Random command sequences, checked against the model and against the members' own view.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_runtime::seeds;
use quipu_types::TimestampMs;

use super::clients::{Clients, confirmation};
use super::commands::Cluster;
use super::model::Model;
use super::random::Random;
use crate::{Answer, Command, GroupName, GroupState, Groups, RowKey};

const SEQUENCES_QUICK: u64 = 2_000;
const SEQUENCES: u64 = 100_000;

struct Run {
    random: Random,
    now: i64,
    cluster: Cluster,
    groups: Groups,
    model: Model,
    clients: Clients,
    is_honest: bool,
    /// The rows as of the last checkpoint.
    rows: BTreeMap<RowKey, Bytes>,
    trace: Vec<String>,
}

#[test]
fn groups_do_what_the_model_foretells() {
    run_seeds(0..SEQUENCES_QUICK);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn groups_do_what_the_model_foretells_in_a_wide_range_of_seeds() {
    run_seeds(SEQUENCES_QUICK..SEQUENCES);
}

fn run_seeds(offsets: std::ops::Range<u64>) {
    for seed in seeds(offsets) {
        // Many short sequences and a few long ones.
        let length = if seed.is_multiple_of(16) { 48 } else { 6 };
        if run(seed, length, false).is_err() {
            let shortest = (0..=length).find_map(|length| run(seed, length, true).err());
            panic!("seed {seed}:\n{}", shortest.unwrap());
        }
    }
}

fn run(seed: u64, length: usize, is_traced: bool) -> Result<(), String> {
    let mut random = Random::new(seed);
    let is_honest = random.one_in(2);
    let cluster = Cluster::new(&mut random, is_honest);
    let mut run = Run {
        random,
        now: 1_000,
        cluster,
        groups: Groups::default(),
        model: Model::default(),
        clients: Clients::default(),
        is_honest,
        rows: BTreeMap::new(),
        trace: Vec::new(),
    };
    let result = (0..length).try_for_each(|_| run.step(is_traced));
    let result = result.and_then(|()| run.settle(is_traced));
    let result =
        if seed.is_multiple_of(4) { result.and_then(|()| run.checkpoint()) } else { result };
    result.map_err(|what| format!("{}\n{what}", run.trace.join("\n")))
}

impl Run {
    fn step(&mut self, is_traced: bool) -> Result<(), String> {
        self.now += i64::try_from(self.random.below(20)).unwrap();
        if self.random.one_in(24) {
            return self.checkpoint();
        }
        if self.random.one_in(48) {
            return self.install();
        }
        if self.is_honest {
            if self.random.one_in(2) {
                self.clients.hear(&mut self.random, &self.groups);
            }
            if self.random.one_in(4)
                && let Some(command) = self.clients.arrival(&mut self.random)
            {
                return self.apply(command, is_traced);
            }
        }
        let command = self.cluster.next_command(&mut self.random, &self.model);
        self.apply(command, is_traced)
    }

    fn apply(&mut self, command: Command, is_traced: bool) -> Result<(), String> {
        let now = TimestampMs::new(self.now);
        let encoded = command.encode();
        if is_traced {
            self.trace.push(String::from_utf8(encoded.to_vec()).unwrap());
        }
        let decoded = Command::decode(&encoded).map_err(|error| error.to_string())?;
        if decoded != command {
            return Err("the command changed when it was encoded and decoded".to_owned());
        }
        let prediction = self.model.predict(now, &command);
        let before = prediction.answer.0.is_err().then(|| self.groups.clone());
        let answer = self.groups.apply(now, decoded);
        if answer != prediction.answer {
            return Err(format!("response {answer:?}, predicted {:?}", prediction.answer));
        }
        if Answer::decode(&answer.encode()).as_ref() != Ok(&answer) {
            return Err("the response changed when it was encoded and decoded".to_owned());
        }
        if before.is_some_and(|before| before != self.groups) {
            return Err("a rejected command changed the state".to_owned());
        }
        self.model.check(&self.groups, prediction)?;
        if self.is_honest && answer.0.is_ok() {
            self.clients.follow(&command, &self.groups);
            self.clients.check(&self.groups)?;
        }
        Ok(())
    }

    /// Finally, every member confirms its partitions, after which the group must have reached its
    /// target.
    fn settle(&mut self, is_traced: bool) -> Result<(), String> {
        let names: Vec<GroupName> = self.groups.names().cloned().collect();
        for group in names {
            let found = self.groups.group(&group).unwrap();
            let confirmations = found.members().map(|member| {
                let assignment = found.assignment(member.id()).unwrap();
                confirmation(member.id().clone(), found.epoch(), &assignment.assigned)
            });
            let confirmations = confirmations.collect();
            // The members have received the latest epoch and release their partitions in it.
            self.is_honest = false;
            self.apply(Command::Confirm { group: group.clone(), confirmations }, is_traced)?;
            if self.groups.group(&group).unwrap().state() == GroupState::Reconciling {
                return Err(format!("{group} does not reach its target assignment"));
            }
        }
        Ok(())
    }

    /// Writes the stale rows and checks that reopening yields the same groups.
    fn checkpoint(&mut self) -> Result<(), String> {
        write(&mut self.rows, &self.groups);
        self.groups.note_durable();
        let opened = Groups::open(self.rows.clone()).map_err(|error| error.to_string())?;
        if opened != self.groups {
            return Err("the groups differ after a restart".to_owned());
        }
        self.groups = opened;
        Ok(())
    }

    /// A replica that stayed at the last checkpoint installs a snapshot.
    fn install(&mut self) -> Result<(), String> {
        let mut other = Groups::open(self.rows.clone()).map_err(|error| error.to_string())?;
        let imported = Groups::import(&self.groups.export()).map_err(|error| error.to_string())?;
        other.replace(imported);
        self.groups = other;
        self.checkpoint()?;
        let keys = self.rows.keys().filter(|key| **key != RowKey::Floor);
        if !keys.map(RowKey::text).eq(self.model.groups.keys().map(GroupName::as_str)) {
            return Err("the stored rows do not match the groups after a snapshot".to_owned());
        }
        Ok(())
    }
}

fn write(rows: &mut BTreeMap<RowKey, Bytes>, groups: &Groups) {
    for (name, row) in groups.stale_rows() {
        match row {
            Some(row) => drop(rows.insert(name, row)),
            None => drop(rows.remove(&name)),
        }
    }
}
