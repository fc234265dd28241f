mod limits;
mod phases;
mod random;
mod saved;
mod static_members;
mod timeouts;

use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::MemberId;

const SESSION: Duration = Duration::from_secs(10);
const REBALANCE: Duration = Duration::from_secs(60);

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn protocols(names: &[&str], metadata: &str) -> Vec<Protocol> {
    let protocol = |name: &&str| Protocol {
        name: (*name).to_owned(),
        metadata: format!("{name}:{metadata}").into(),
    };
    names.iter().map(protocol).collect()
}

fn request(identity: Identity) -> Join {
    Join {
        identity,
        instance: None,
        can_skip_assignment: true,
        client: "sms".to_owned(),
        host: "10.0.0.1".to_owned(),
        session_timeout: SESSION,
        rebalance_timeout: REBALANCE,
        initial_delay: Duration::ZERO,
        protocol_type: "consumer".to_owned(),
        protocols: protocols(&["range"], "fees"),
    }
}

fn new(name: &str) -> Join {
    request(Identity::New(id(name)))
}

fn known(name: &str) -> Join {
    request(Identity::Known(id(name)))
}

fn changed(name: &str) -> Join {
    Join { protocols: protocols(&["range"], "fees,fines"), ..known(name) }
}

/// A group whose methods return the outputs of each input as text, such as
/// `a joined 2 range, leader a [a b]; b joined 2 range, leader a []`.
struct Driver {
    group: Group,
    now: Duration,
    bytes_max: usize,
    /// The sender of each request, by request id.
    senders: Vec<MemberId>,
}

impl Driver {
    fn empty() -> Self {
        let now = Duration::from_secs(1_000);
        Self { group: Group::default(), now, bytes_max: usize::MAX, senders: Vec::new() }
    }

    /// The leader `a` and the member `b` have joined generation 2.
    fn completing() -> Self {
        let mut it = Self::empty();
        it.join(new("a")).unwrap();
        it.join(new("b")).unwrap();
        it.join(known("a")).unwrap();
        assert_eq!(it.state(), (Phase::Completing, 2));
        it
    }

    /// `a` and `b` have received the assignments `0` and `1` in generation 2.
    fn stable() -> Self {
        let mut it = Self::completing();
        it.sync("a", 2, &[("a", "0"), ("b", "1")]).unwrap();
        it.sync("b", 2, &[]).unwrap();
        assert_eq!(it.state(), (Phase::Stable, 2));
        it
    }

    /// The new member `c` waits for `a` and `b` to rejoin.
    fn preparing() -> Self {
        let mut it = Self::stable();
        it.join(new("c")).unwrap();
        assert_eq!(it.state(), (Phase::Preparing, 2));
        it
    }

    fn state(&self) -> (Phase, i32) {
        (self.group.phase(), self.group.generation().get())
    }

    fn join(&mut self, join: Join) -> Result<String, Rejection> {
        let (Identity::Known(id) | Identity::New(id) | Identity::Reserve(id)) = &join.identity;
        let request = self.request(id.clone());
        self.group.join(self.now, request, join, self.bytes_max)?;
        Ok(self.outputs())
    }

    fn sync(
        &mut self,
        member: &str,
        generation: i32,
        assignments: &[(&str, &str)],
    ) -> Result<String, Rejection> {
        self.send_sync(sync_request(member, generation, assignments))
    }

    fn send_sync(&mut self, sync: SyncRequest) -> Result<String, Rejection> {
        let request = self.request(sync.member.clone());
        self.group.sync(self.now, request, sync, self.bytes_max)?;
        Ok(self.outputs())
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> Result<(), Rejection> {
        self.group.heartbeat(self.now, (&id(member), None), Generation::new(generation))
    }

    fn commit(&mut self, member: &str, generation: i32) -> Result<(), Rejection> {
        self.group.check_commit(self.now, (&id(member), None), Generation::new(generation))
    }

    fn leave(&mut self, member: &str) -> Result<String, Rejection> {
        self.group.leave(self.now, (&id(member), None))?;
        Ok(self.outputs())
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.now += Duration::from_secs(seconds);
        self.group.expire(self.now);
        self.outputs()
    }

    fn request(&mut self, sender: MemberId) -> RequestId {
        self.senders.push(sender);
        RequestId::new(u64::try_from(self.senders.len()).unwrap())
    }

    fn outputs(&mut self) -> String {
        let outputs = self.group.take_outputs();
        let sender = |request| {
            let mut senders = (1..).zip(&self.senders);
            senders.find(|(at, _)| RequestId::new(*at) == request).unwrap().1
        };
        let lines = outputs.into_iter().map(|output| match output {
            Output::Joined(
                request,
                Ok(Joined {
                    member, generation, protocol, leader, skip_assignment, members, ..
                }),
            ) => {
                assert_eq!(member, *sender(request));
                let members: Vec<&str> = members.iter().map(|it| it.id.as_str()).collect();
                let (generation, members) = (generation.get(), members.join(" "));
                let skip = if skip_assignment { " skips" } else { "" };
                format!(
                    "{member} joined {generation} {protocol}, leader {leader} [{members}]{skip}"
                )
            }
            Output::Synced(request, Ok(synced)) => {
                let assignment = String::from_utf8_lossy(&synced.assignment);
                format!("{} synced [{assignment}]", sender(request))
            }
            Output::Joined(request, Err(why)) => format!("{} join {why:?}", sender(request)),
            Output::Synced(request, Err(why)) => format!("{} sync {why:?}", sender(request)),
            Output::Removed(member, why) => format!("{member} {why:?}"),
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}

fn sync_request(member: &str, generation: i32, assignments: &[(&str, &str)]) -> SyncRequest {
    let entry = |(member, text): &(&str, &str)| (id(member), Bytes::from((*text).to_owned()));
    SyncRequest {
        member: id(member),
        instance: None,
        generation: Generation::new(generation),
        protocol_type: None,
        protocol: None,
        assignments: assignments.iter().map(entry).collect(),
    }
}
