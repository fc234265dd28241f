//! Member sessions and heartbeat times. They are not replicated, and exist only while this node is
//! the coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_group_state::{Group, GroupEpoch, GroupName, Member, MemberId};

/// How long the coordinator waits for a member to reconnect. After this time, it assumes that the
/// member's process has exited and reassigns its partitions before the session timeout.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions of all groups that this node coordinates. Times are on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    groups: Mutex<BTreeMap<GroupName, BTreeMap<MemberId, Session>>>,
}

/// One member's session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Session {
    /// The time of the last heartbeat, or when this node became the coordinator.
    pub(crate) last_heartbeat: Duration,
    pub(crate) timeout: Duration,
    /// The member's stream, while it is open.
    pub(crate) stream: Option<u64>,
    /// Whether the member has opened a stream since this node became the coordinator.
    has_connected: bool,
    /// Since when the member is expected to reconnect, if it is.
    disconnected_at: Option<Duration>,
    /// If the member still holds revoked partitions: the group epoch in which they were revoked,
    /// and when this node started waiting for their release.
    revoked: Option<(GroupEpoch, Duration)>,
    /// Whether the member holds revoked partitions that it may no longer read.
    is_denied: bool,
}

/// The parts of a member's group state that limit its session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionLimits {
    timeout: Duration,
    /// Whether the member gets its whole session timeout without a stream.
    outlives_stream: bool,
    /// How long the member may keep revoked partitions.
    release_timeout: Duration,
    /// If the member still holds revoked partitions: the group epoch of the earliest revocation.
    revoked: Option<GroupEpoch>,
}

/// What a check of the timeouts does with the timers of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timers {
    Continue,
    /// Every member gets its full time again. This node could not receive heartbeats, because it
    /// was paused or was not yet the coordinator.
    Restart,
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overdue {
    /// The member sent no heartbeat within its session timeout.
    Silent,
    /// The member did not reconnect after it closed its connection, or to a new coordinator.
    Gone,
    /// The member sends heartbeats but has not released revoked partitions that other members are
    /// waiting for.
    Holding,
}

impl Overdue {
    /// Every reason.
    pub(crate) const ALL: [Self; 3] = [Self::Silent, Self::Gone, Self::Holding];

    /// Its name in metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Gone => "disconnected",
            Self::Holding => "not-released",
        }
    }

    /// A description for the log.
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Silent => "it sent no heartbeat within its session timeout",
            Self::Gone => "its connection ended and it did not reconnect",
            Self::Holding => "it did not release partitions that were assigned to other members",
        }
    }
}

impl SessionLimits {
    /// Derives the limits from a member's settings. A member may keep revoked partitions for the
    /// longer of its session timeout and its processing timeout. That is enough both for a client
    /// that releases them within three quarters of the session timeout and for a client that waits
    /// for its handlers to finish.
    pub(crate) fn new(group: &Group, member: &Member) -> Self {
        let ms = |ms: u32| Duration::from_millis(u64::from(ms));
        let timeout = ms(member.session_timeout_ms());
        let release_timeout = timeout.max(ms(member.processing_timeout_ms()));
        let outlives_stream = member.instance().is_some() || member.is_kafka();
        Self { timeout, outlives_stream, release_timeout, revoked: group.revoked(member.id()) }
    }
}

impl Session {
    pub(crate) fn new(last_heartbeat: Duration, timeout: Duration, stream: u64) -> Self {
        Self {
            last_heartbeat,
            timeout,
            stream: Some(stream),
            has_connected: true,
            ..Self::default()
        }
    }

    /// The reason why the session has ended, if it has.
    fn expiry(&self, now: Duration) -> Option<Overdue> {
        if now.saturating_sub(self.last_heartbeat) > self.timeout {
            return Some(Overdue::Silent);
        }
        if let Some(since) = self.disconnected_at
            && now.saturating_sub(since) > RECONNECT_TIMEOUT
        {
            return Some(Overdue::Gone);
        }
        None
    }

    fn is_expired(&self, now: Duration) -> bool {
        self.expiry(now).is_some()
    }

    /// Updates the session from the group's current state.
    fn update(&mut self, limits: SessionLimits, now: Duration, timers: Timers) {
        self.timeout = limits.timeout;
        if timers == Timers::Restart {
            self.last_heartbeat = now;
            if self.disconnected_at.is_some() {
                self.disconnected_at = Some(now);
            }
            self.revoked = None;
        }

        // The wait for a release starts again whenever another revocation becomes the earliest.
        let awaited_epoch = self.revoked.map(|(epoch, _)| epoch);
        if awaited_epoch != limits.revoked {
            self.revoked = limits.revoked.map(|epoch| (epoch, now));
        }
    }

    /// Whether the member has kept revoked partitions for too long.
    fn is_release_overdue(&self, now: Duration, release_timeout: Duration) -> bool {
        let timeout = if self.is_denied { self.timeout } else { release_timeout };
        self.revoked.is_some_and(|(_, since)| now.saturating_sub(since) > timeout)
    }
}

type Groups = BTreeMap<GroupName, BTreeMap<MemberId, Session>>;

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock()
    }

    /// Makes a stream the member's current one, superseding any older stream of that member.
    pub(crate) fn open(&self, group: &GroupName, member: &MemberId, session: Session) {
        let mut groups = self.lock();
        let members = groups.entry(group.clone()).or_default();
        // Concurrent joins of one member may complete in any order. Keep the newest stream.
        let open_stream = members.get(member).and_then(|known| known.stream);
        if open_stream.is_none_or(|open_stream| Some(open_stream) < session.stream) {
            // Keep `revoked`, so that a member cannot hold revoked partitions indefinitely by
            // reconnecting.
            let Session { revoked, is_denied, .. } =
                members.get(member).copied().unwrap_or_default();
            members.insert(member.clone(), Session { revoked, is_denied, ..session });
        }
    }

    /// Like [`Self::open`], but does not extend an existing session. A member could otherwise keep
    /// its partitions by repeating a request that is rejected.
    pub(crate) fn resume(&self, group: &GroupName, member: &MemberId, session: Session) {
        let Session { last_heartbeat, .. } = self.get(group, member).unwrap_or(session);
        self.open(group, member, Session { last_heartbeat, ..session });
    }

    /// Records a commit. It shows that the member is alive, even if its stream still waits for the
    /// previous coordinator.
    pub(crate) fn record_commit(&self, group: &GroupName, member: &MemberId) {
        let mut groups = self.lock();
        let session = groups.get_mut(group).and_then(|members| members.get_mut(member));
        if let Some(session) = session
            && !session.has_connected
        {
            session.disconnected_at = None;
        }
    }

    /// Records a heartbeat on a stream. Returns false if another stream took over or the session no
    /// longer exists.
    pub(crate) fn record_heartbeat(
        &self,
        group: &GroupName,
        member: &MemberId,
        stream: u64,
        now: Duration,
    ) -> bool {
        let mut groups = self.lock();
        let session = groups.get_mut(group).and_then(|members| members.get_mut(member));
        if let Some(session) = session
            && session.stream == Some(stream)
        {
            session.last_heartbeat = now;
            return true;
        }
        false
    }

    /// Records a heartbeat of a Kafka client, which has no stream.
    pub(crate) fn extend(&self, group: &GroupName, member: &Member, now: Duration) {
        let mut groups = self.lock();
        let members = groups.entry(group.clone()).or_default();
        let session = members.entry(member.id().clone()).or_default();
        session.last_heartbeat = now;
        session.timeout = Duration::from_millis(u64::from(member.session_timeout_ms()));
        session.disconnected_at = None;
    }

    pub(crate) fn set_denied(&self, group: &GroupName, member: &MemberId, is_denied: bool) {
        let mut groups = self.lock();
        if let Some(session) = groups.get_mut(group).and_then(|members| members.get_mut(member)) {
            session.is_denied = is_denied;
        }
    }

    /// Records that a stream ended. If the client closed the connection, `disconnected_at` is the
    /// time at which it did so, and the session expires at most [`RECONNECT_TIMEOUT`] later.
    /// Otherwise the session continues until it times out.
    pub(crate) fn close(
        &self,
        group: &GroupName,
        member: &MemberId,
        stream: u64,
        disconnected_at: Option<Duration>,
    ) {
        let mut groups = self.lock();
        let session = groups.get_mut(group).and_then(|members| members.get_mut(member));
        if let Some(session) = session
            && session.stream == Some(stream)
        {
            session.stream = None;
            session.disconnected_at = disconnected_at;
        }
    }

    /// Removes a member's session.
    pub(crate) fn remove(&self, group: &GroupName, member: &MemberId) {
        let mut groups = self.lock();
        if let Some(members) = groups.get_mut(group) {
            members.remove(member);
            if members.is_empty() {
                groups.remove(group);
            }
        }
    }

    /// Removes a member's session if it had expired at `checked_at`. If the member has sent a
    /// heartbeat or opened a new stream since `checked_at`, the session belongs to a later join and
    /// is kept.
    pub(crate) fn remove_silent(&self, group: &GroupName, member: &MemberId, checked_at: Duration) {
        let mut groups = self.lock();
        let Some(members) = groups.get_mut(group) else { return };
        if members.get(member).is_some_and(|session| session.is_expired(checked_at)) {
            members.remove(member);
        }
        if members.is_empty() {
            groups.remove(group);
        }
    }

    /// Whether the member has a session that has not expired.
    pub(crate) fn is_live(&self, group: &GroupName, member: &MemberId, now: Duration) -> bool {
        self.get(group, member).is_some_and(|session| !session.is_expired(now))
    }

    pub(crate) fn get(&self, group: &GroupName, member: &MemberId) -> Option<Session> {
        self.lock().get(group)?.get(member).copied()
    }

    /// Reconciles a group's sessions with its members, and returns the members to remove.
    ///
    /// If all members of the group are disconnected, closing the connection is not a reason to
    /// remove any of them. No member could take over the partitions, and the cause may be a proxy
    /// restart, after which every member reconnects.
    ///
    /// A new coordinator does not know which members had closed their connections. It therefore
    /// waits [`RECONNECT_TIMEOUT`] for each, from the time at which another member has found it.
    pub(crate) fn review(
        &self,
        group: &GroupName,
        members: impl Iterator<Item = (MemberId, SessionLimits)>,
        now: Duration,
        timers: Timers,
    ) -> Vec<(MemberId, Overdue)> {
        let mut groups = self.lock();
        let mut old_sessions = groups.remove(group).unwrap_or_default();
        let are_all_disconnected = old_sessions.values().all(|session| session.stream.is_none());

        let mut new_sessions = BTreeMap::new();
        let mut overdue = Vec::new();
        for (member, limits) in members {
            let fresh = Session { last_heartbeat: now, ..Session::default() };
            let mut session = old_sessions.remove(&member).unwrap_or(fresh);
            session.update(limits, now, timers);

            if !session.has_connected && !limits.outlives_stream {
                if are_all_disconnected {
                    session.disconnected_at = None;
                } else if session.disconnected_at.is_none() {
                    session.disconnected_at = Some(now);
                }
            }

            let expiry = match session.expiry(now) {
                Some(Overdue::Gone) if are_all_disconnected => None,
                expiry => expiry,
            };
            if let Some(why) = expiry {
                overdue.push((member.clone(), why));
            } else if session.is_release_overdue(now, limits.release_timeout) {
                overdue.push((member.clone(), Overdue::Holding));
            }
            new_sessions.insert(member, session);
        }

        // Keep the sessions of streams whose join has not been applied yet.
        new_sessions
            .extend(old_sessions.into_iter().filter(|(_, session)| !session.is_expired(now)));
        if !new_sessions.is_empty() {
            groups.insert(group.clone(), new_sessions);
        }
        overdue
    }

    /// Forgets groups that this node does not coordinate any more.
    pub(crate) fn retain(&self, is_ours: impl Fn(&GroupName) -> bool) {
        self.lock().retain(|group, _| is_ours(group));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> (GroupName, MemberId) {
        (GroupName::new("sms").expect("valid"), MemberId::new("m-1").expect("valid"))
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn session(last_heartbeat: u64, stream: u64) -> Session {
        Session::new(at(last_heartbeat), at(45), stream)
    }

    /// A session of 45 s; handlers may take 60 s.
    fn limits(revoked: Option<u64>) -> SessionLimits {
        let revoked = revoked.map(GroupEpoch::new);
        SessionLimits { timeout: at(45), outlives_stream: false, release_timeout: at(60), revoked }
    }

    #[test]
    fn a_resumed_stream_extends_the_session_only_with_a_heartbeat() {
        let (group, member) = names();
        let sessions = Sessions::default();
        sessions.resume(&group, &member, session(10, 1));
        sessions.resume(&group, &member, session(40, 2));
        assert!(sessions.is_live(&group, &member, at(55)));
        assert!(!sessions.is_live(&group, &member, at(56)));
        assert!(sessions.record_heartbeat(&group, &member, 2, at(41)));
        assert!(sessions.is_live(&group, &member, at(56)));
    }

    #[test]
    fn a_denied_member_has_only_its_session_timeout_to_release() {
        let (group, member) = names();
        let sessions = Sessions::default();
        let reconnect = |now| {
            sessions.open(&group, &member, session(now, now));
            let members = std::iter::once((member.clone(), limits(Some(2))));
            sessions.review(&group, members, at(now), Timers::Continue)
        };
        assert!(reconnect(0).is_empty());
        sessions.set_denied(&group, &member, true);
        assert!(reconnect(45).is_empty());
        assert_eq!(reconnect(46), [(member.clone(), Overdue::Holding)]);
    }

    #[test]
    fn silence_ends_a_session_and_a_new_coordinator_grants_a_whole_one() {
        let (group, member) = names();
        let sessions = Sessions::default();
        let review = |now, timers| {
            sessions.review(
                &group,
                std::iter::once((member.clone(), limits(None))),
                at(now),
                timers,
            )
        };
        assert!(
            review(100, Timers::Continue).is_empty(),
            "the session starts when the member is first seen"
        );
        assert!(review(145, Timers::Continue).is_empty());
        assert_eq!(review(146, Timers::Continue), [(member.clone(), Overdue::Silent)]);
        assert!(review(146, Timers::Restart).is_empty(), "a full session timeout is granted again");
        assert!(review(191, Timers::Continue).is_empty());
        assert_eq!(review(192, Timers::Continue), [(member.clone(), Overdue::Silent)]);
    }

    #[test]
    fn a_disconnected_member_is_removed_soon_unless_it_reconnects_or_all_are_disconnected() {
        let (group, member) = names();
        let other = MemberId::new("m-2").expect("valid");
        let sessions = Sessions::default();
        let review = |now, timers| {
            let members = [&member, &other].map(|id| (id.clone(), limits(None)));
            sessions.review(&group, members.into_iter(), at(now), timers)
        };
        let leaves = |stream, now| sessions.close(&group, &member, stream, Some(at(now)));
        sessions.open(&group, &member, session(0, 1));
        leaves(1, 10);
        assert!(review(20, Timers::Continue).is_empty(), "no member could take over");
        sessions.open(&group, &other, session(20, 2));
        assert_eq!(review(20, Timers::Continue), [(member.clone(), Overdue::Gone)]);
        sessions.open(&group, &member, session(20, 3));
        assert!(review(20, Timers::Continue).is_empty(), "the member has reconnected");
        leaves(3, 21);
        assert!(review(26, Timers::Continue).is_empty(), "the member still has time to reconnect");
        assert!(
            review(27, Timers::Restart).is_empty(),
            "the timer restarts, because this node could not receive heartbeats"
        );
        assert_eq!(review(33, Timers::Continue), [(member.clone(), Overdue::Gone)]);
        sessions.remove_silent(&group, &member, at(33));
        assert_eq!(sessions.get(&group, &member), None);
    }

    #[test]
    fn a_new_coordinator_soon_removes_a_member_that_does_not_follow_the_others() {
        let (group, member) = names();
        let [other, fixed] = ["m-2", "m-3"].map(|id| MemberId::new(id).expect("valid"));
        let sessions = Sessions::default();
        let review = |now| {
            let members = [&member, &other, &fixed].map(|id| {
                (id.clone(), SessionLimits { outlives_stream: *id == fixed, ..limits(None) })
            });
            let timers = if now == 0 { Timers::Restart } else { Timers::Continue };
            sessions.review(&group, members.into_iter(), at(now), timers)
        };
        assert!(review(0).is_empty() && review(15).is_empty(), "no member has found this node");
        sessions.open(&group, &other, session(16, 1));
        assert!(review(16).is_empty() && review(21).is_empty());
        sessions.record_commit(&group, &member);
        assert!(review(22).is_empty() && review(27).is_empty(), "a commit restarts the wait");
        assert_eq!(review(28), [(member.clone(), Overdue::Gone)]);
    }

    #[test]
    fn a_member_that_keeps_revoked_partitions_is_removed_despite_its_heartbeats() {
        let (group, member) = names();
        let sessions = Sessions::default();
        sessions.open(&group, &member, session(0, 1));
        let review = |now, revoked| {
            assert!(sessions.record_heartbeat(&group, &member, 1, at(now)));
            let members = std::iter::once((member.clone(), limits(revoked)));
            sessions.review(&group, members, at(now), Timers::Continue)
        };
        assert!(review(100, Some(7)).is_empty());
        assert!(review(160, Some(7)).is_empty());
        assert!(
            review(161, Some(8)).is_empty(),
            "the member released the partitions that epoch 7 revoked"
        );
        assert!(review(221, Some(8)).is_empty());
        assert_eq!(review(222, Some(8)), [(member.clone(), Overdue::Holding)]);
        assert!(review(223, None).is_empty());
        assert!(review(224, Some(8)).is_empty(), "the release timer restarts");
    }

    #[test]
    fn a_member_cannot_keep_revoked_partitions_by_reconnecting() {
        let (group, member) = names();
        let sessions = Sessions::default();
        let reconnect = |now, stream| {
            sessions.open(&group, &member, session(now, stream));
            let members = std::iter::once((member.clone(), limits(Some(7))));
            sessions.review(&group, members, at(now), Timers::Continue)
        };
        assert!(reconnect(100, 1).is_empty());
        assert!(reconnect(140, 2).is_empty());
        assert_eq!(reconnect(161, 3), [(member.clone(), Overdue::Holding)]);
    }

    #[test]
    fn a_member_that_sends_a_heartbeat_before_its_removal_is_kept() {
        let (group, member) = names();
        let sessions = Sessions::default();
        sessions.open(&group, &member, session(0, 1));
        assert!(sessions.is_live(&group, &member, at(45)));
        assert!(!sessions.is_live(&group, &member, at(46)));
        assert!(
            sessions.record_heartbeat(&group, &member, 1, at(47)),
            "a late heartbeat is accepted until the member is removed"
        );
        assert!(sessions.is_live(&group, &member, at(48)));
        sessions.remove_silent(&group, &member, at(46));
        assert!(sessions.get(&group, &member).is_some(), "the member has sent a heartbeat since");
        sessions.remove_silent(&group, &member, at(93));
        assert_eq!(sessions.get(&group, &member), None);
    }

    #[test]
    fn only_the_newest_stream_of_a_member_counts() {
        let (group, member) = names();
        let sessions = Sessions::default();
        for stream in [1, 2, 1] {
            sessions.open(&group, &member, session(0, stream));
        }
        assert!(!sessions.record_heartbeat(&group, &member, 1, at(9)));
        assert!(sessions.record_heartbeat(&group, &member, 2, at(9)));
        sessions.close(&group, &member, 1, None);
        assert_eq!(sessions.get(&group, &member).expect("there").stream, Some(2));
        sessions.close(&group, &member, 2, None);
        assert_eq!(sessions.get(&group, &member).expect("there").last_heartbeat, at(9));
        assert!(!sessions.record_heartbeat(&group, &member, 2, at(10)), "its stream is closed");
    }
}
