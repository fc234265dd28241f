//! `quipu flow start`.

use std::time::Duration;

use quipu_client::Client;
use quipu_events::Bus;
use quipu_workflow::{Flow, FlowState, Status};

use super::show;
use crate::args::{Format, Global, StartArgs};
use crate::exit::{FAILED, Failure, UNAVAILABLE, unless_interrupted};
use crate::{connect, output, start_point};

/// How often a login that may not read the history reads the status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(global: &Global, args: StartArgs) -> anyhow::Result<()> {
    let wait = args.wait.as_deref().map(start_point::duration).transpose()?;
    let client = connect::client(global).await?;
    let flow = Flow::new(&Bus::new(client.clone()), &args.flow);
    let mut start = flow.start(&args.input);
    if let Some(key) = args.key {
        start = start.key(key);
    }
    if let Some(tenant) = args.tenant {
        start = start.tenant(tenant);
    }
    let sent = Box::pin(start.send()).await?;
    let id = &sent.id;
    if sent.is_duplicate {
        output::note(&format!("{id} was started earlier; nothing new was started"));
    }

    let Some(wait) = wait else {
        return match global.output {
            Format::Json => output::json(&sent),
            Format::Raw | Format::Table => output::line(id),
        };
    };

    output::note(&format!("waiting for {id}"));
    let may_read = sent.state.is_some() || may_read_history(&client, &flow).await?;
    let showing = show_end(global, &flow, id, wait, may_read);
    unless_interrupted(format!("interrupted; {id} continues"), showing).await
}

/// Queries a node. Trying the read instead would put a denial into the audit log.
async fn may_read_history(client: &Client, flow: &Flow) -> anyhow::Result<bool> {
    let permission = format!("subscribe:{}", flow.store());
    Ok(client.admin().test_access(None, &permission).await?.is_allowed)
}

async fn show_end(
    global: &Global,
    flow: &Flow,
    id: &str,
    wait: Duration,
    may_read: bool,
) -> anyhow::Result<()> {
    let (state, print_result) = if may_read {
        let instance = tokio::select! {
            finished = flow.finished(id) => finished?,
            () = tokio::time::sleep(wait) => flow.get(id).await?,
        };
        (instance.state, show::instance(global, &instance))
    } else {
        let status = tokio::select! {
            finished = final_status(flow, id) => finished?,
            () = tokio::time::sleep(wait) => flow.status(id).await?,
        };
        (status.state, show::status(global, &status))
    };

    // A closed output must not end the command, whose exit code would then mean "completed".
    if is_active(state) {
        return Err(Failure::with_code(UNAVAILABLE, format!("{id} is still {state}")));
    }
    if state != FlowState::Completed {
        return Err(Failure::with_code(FAILED, format!("{id} did not complete: it is {state}")));
    }
    print_result
}

async fn final_status(flow: &Flow, id: &str) -> quipu_client::Result<Status> {
    loop {
        match flow.status(id).await {
            Ok(status) if is_active(status.state) => {}
            Err(error) if error.is_unavailable() => {}
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether an instance continues without an operator.
const fn is_active(state: FlowState) -> bool {
    !state.is_finished() && !state.is_stuck()
}
