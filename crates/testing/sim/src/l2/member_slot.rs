//! Member slots of consumer groups. When a member exits, a new member takes its slot.

use std::time::Duration;

use quipu_client::sim::Process;
use quipu_runtime::Rng;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::member::Member;
use super::network::Network;
use super::plan::GroupPlan;
use crate::commands::one_in;
use crate::l1::census::Event;

/// Maximum time for which a slot stays empty.
const EMPTY_MS: u64 = 9_000;
/// Maximum duration of a stall.
const STALL_MS: u64 = 16_000;
/// Maximum delay of a dead member's last commit.
const LATE_MS: u64 = 12_000;
/// The suspension that simulates the death of a process. No run lasts this long.
const DEAD: Duration = Duration::from_secs(86_400);

/// A slot in a group that is filled by one member after another.
pub(super) struct MemberSlot {
    pub(super) env: ClientEnv,
    pub(super) group: GroupPlan,
    pub(super) number: u64,
    pub(super) rng: Rng,
    /// Cancelled when fault injection ends.
    pub(super) calm: CancellationToken,
    pub(super) over: CancellationToken,
}

impl MemberSlot {
    /// Runs one member after another in this slot until the run ends.
    pub(super) async fn fill(mut self) {
        for life in 1_u64.. {
            let name = format!("{}-{}", self.group.name, self.number);
            let instance = self.group.is_static.then(|| name.clone());
            let (env, group) = (self.env.clone(), self.group.clone());
            self.occupy(&Member { env, group, name: format!("{name}-{life}"), instance }).await;
            let most = if self.calm.is_cancelled() { 200 } else { EMPTY_MS };
            let pause = sleep(self.up_to(most));
            self.calm.run_until_cancelled(pause).await;
            if self.over.is_cancelled() {
                return;
            }
        }
    }

    /// Runs a member in a process of its own until it leaves, fails or dies, or the run is over.
    async fn occupy(&mut self, member: &Member) {
        let (process, network) = (Process::default(), Network::new(&self.env, &mut self.rng));
        let (over, leave) = (self.over.clone(), CancellationToken::new());
        let work = Box::pin(member.work(&network, &leave, Rng::seeded(self.rng.next_u64())));
        tokio::select! {
            biased;
            () = over.cancelled() => {}
            () = process.clone().run(work) => {}
            () = self.inject_faults(member, &process, &network, &leave) => {
                member.count(Event::Died, format_args!("dies"));
            }
        }
        process.suspend(DEAD);
        network.close();
        self.env.broker_env.checker().gone(&member.name);
    }

    /// Suspends a member, disconnects it, or makes it leave. Resolves when the member must be
    /// killed.
    async fn inject_faults(
        &mut self,
        member: &Member,
        process: &Process,
        network: &Network,
        leave: &CancellationToken,
    ) {
        loop {
            sleep(Duration::from_millis(500) + self.up_to(self.group.fault_pause_max_ms)).await;
            if self.calm.is_cancelled() {
                continue;
            }
            let pause = self.up_to(STALL_MS);
            match self.rng.below(12) {
                0..4 => break,
                4..8 => {
                    member.count(Event::Stalled, format_args!("stalls for {pause:?}"));
                    process.suspend(pause);
                }
                8..10 => {
                    member.count(Event::CutOff, format_args!("is cut off for {pause:?}"));
                    network.cut(pause);
                }
                _ => leave.cancel(),
            }
            sleep(pause).await;
        }
        if one_in(&mut self.rng, 2) {
            // Delay the member's last requests, so that they arrive after its death.
            network.cut(self.up_to(LATE_MS));
            sleep(self.up_to(1_000)).await;
        }
    }

    fn up_to(&mut self, most_ms: u64) -> Duration {
        Duration::from_millis(self.rng.below(most_ms))
    }
}
