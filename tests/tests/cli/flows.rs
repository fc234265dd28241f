//! `quipu flow` and `quipu stream list`, with the rights that `docs/how-to/sagas.md` gives each role.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quipu_events::Bus;
use quipu_workflow::{Flow, FlowState, Nack, Task};
use tokio::time::timeout;

use super::operator::Ended;
use crate::security::Site;
use crate::security::secured::{Secured, WAIT};

const ORDER: &str = "
flow: order
result: outputs.charge
steps:
  - {id: review, signal: approved, timeout: 1d}
  - {id: charge, action: charge, on_failure: pause}
";

const ROLES: [(&str, &str); 4] = [
    ("starter", "request:flow.order.events/start"),
    ("signaller", "request:flow.order.events/signal.approved"),
    ("support", "subscribe:flow.order.* request:flow.order.events/*"),
    ("worker", "subscribe:flow.order.* publish:flow.order.events join:flow.order.*"),
];

// Each line has a user, a command, its exit code, and a part of its output.
const WITHOUT_A_WORKER: &str = "\
    starter flow start order --key a1 --tenant north => 0 order/a1
    starter flow start order --key a2 --wait 1ms => 5 order/a2 is PENDING
    starter flow start order --key b1 => 0 order/b1
    starter flow status order/a1 => 0 order/a1 is PENDING
    starter flow get order/a1 => 4 subscribe
    signaller flow signal order/b1 approved => 0 is stored
    support flow count order --tenant north => 0 1 instance, 0 overdue
    support flow cancel order => 2 or --all
    support flow cancel order/a1 --overdue => 2 is one instance
    support flow cancel order --prefix= --yes => 2 --prefix
    support flow cancel order --state completed => 2 a finished instance
    support flow cancel order --all => 2 3 unfinished instances): pass --yes
    support flow cancel order --all --yes --dry-run => 0 3 instances
    support flow cancel order --older 1d => 0 selected 0
    support flow signal order approved --prefix a --yes => 0 2 left to a worker
    support flow list order --cursor ? => 2 cursor";

const WHILE_PAUSED: &str = "\
    starter flow start order --key b1 --wait 1m => 1 is PAUSED at step charge
    support flow list order --state paused --step charge --prefix b => 0 order/b1
    support stream list flow.order.events --phase stuck --tenant north => 0 PAUSED
    support stream count flow.order.events --word PAUSED => 0 stuck
    support stream read flow.order.events a1 -n 1 => 0 starter  Request
    support flow signal order unknown --all --yes => 1 3 failed
    support flow skip order/a1 17 --yes => 0 is stored
    support flow undo order/a2 => 2 pass --yes
    support flow undo order/a2 --yes => 0 is stored
    worker flow terminate order --prefix b --yes => 0 1 done";

const AT_THE_END: &str = "\
    support flow get order/a1 => 0 result 17
    support flow get order/b1 => 0 signaller
    support flow count order --unfinished => 0 0 instances";

struct Users {
    site: Site,
    tokens: BTreeMap<&'static str, String>,
}

impl Users {
    async fn start() -> Result<Self> {
        let site = Site::start_prepared(Secured::prepare(1, &[]).await?).await?;
        let mut tokens = BTreeMap::new();
        for (user, rules) in ROLES {
            site.set_rules(user, &Vec::from_iter(rules.split(' ')), &[]).await?;
            tokens.insert(user, site.token(user).await?);
        }
        Ok(Self { site, tokens })
    }

    async fn run(&self, line: &str) -> Result<Ended> {
        let words = Vec::from_iter(line.split_whitespace());
        self.site.secured.run(&words[1..], &[("QUIPU_TOKEN", self.tokens[words[0]].as_str())]).await
    }

    async fn check(&self, lines: &str) -> Result<()> {
        for line in lines.lines() {
            let (command, expected) = line.split_once(" => ").context("no result")?;
            let (code, text) = expected.split_once(' ').context("no text")?;
            let ended = self.run(command).await?;
            let has_text = ended.stdout.contains(text) || ended.stderr.contains(text);
            ensure!(ended.code == code.parse().ok() && has_text, "{line}: {ended:?}");
        }
        Ok(())
    }
}

async fn check_pages(users: &Users) -> Result<()> {
    let list = "support flow list order -n 2 -o raw";
    let first = users.run(list).await?.good()?;
    let (_, cursor) = first.stderr.split_once("--cursor ").context("no cursor")?;
    let second = users.run(&format!("{list} --cursor {cursor}")).await?.good()?;
    assert_eq!([first.stdout, second.stdout], ["order/b1\norder/a2\n", "order/a1\n"]);
    Ok(())
}

async fn wait_for(flow: &Flow, states: [FlowState; 3]) -> Result<()> {
    for (key, state) in ["a1", "a2", "b1"].into_iter().zip(states) {
        let instance = timeout(WAIT, Box::pin(flow.finished(key))).await??;
        ensure!(instance.state == state, "{instance:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_runs_its_commands_on_one_instance_and_on_many() -> Result<()> {
    use FlowState::{Compensated, Completed, Paused, Terminated};
    let users = Box::pin(Users::start()).await?;
    Flow::new(&Bus::new(users.site.client.clone()), "order").apply(ORDER).await?;
    users.check(WITHOUT_A_WORKER).await?;
    check_pages(&users).await?;

    let secured = &users.site.secured;
    let client = Box::pin(secured.client(secured.token(&users.tokens["worker"]))).await?;
    let flow = Flow::new(&Bus::new(client), "order");
    let decline = |_: Task| async { Err::<(), _>(Nack::dead_letter("the card is declined")) };
    let worker = flow.worker().action("charge", decline).start();
    wait_for(&flow, [Paused; 3]).await?;
    users.check(WHILE_PAUSED).await?;

    wait_for(&flow, [Completed, Compensated, Terminated]).await?;
    users.check(AT_THE_END).await?;
    worker.stop().await?;
    users.site.end();
    Ok(())
}
