//! Tests: floods of connections, frames and calls. Other clients must still be served.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use tokio::net::TcpStream;

use crate::api::bad_input::batch::Batch;
use crate::api::bad_input::bench::Bench;
use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::h2::{
    self, DATA, END_HEADERS, HEADERS, PING, RST_STREAM, SETTINGS, frame, hello,
};
use crate::api::bad_input::raw;
use crate::api::bad_input::victim::Victim;

const SOCKETS: usize = 300;
/// Timeout for storing a batch during a flood. It must be below 30 s. After that time a node closes
/// connections that do not respond to pings, which would end the flood.
const SERVED_WITHIN: Duration = Duration::from_secs(25);

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("flood");
    let mut victim = Victim::create(bench, "bad.flood", &[]).await?;
    let leader = bench.leader(&victim.topic, 0).await?;
    let address = bench.client_address(leader);
    let half_call = {
        let whole = h2::call("/quipu.v1.Log/Produce", &raw::framed(&[0; 4000]));
        whole[..whole.len() - 2000].to_vec()
    };
    for (name, greeting) in [
        ("300 silent connections", Vec::new()),
        ("300 connections with half a preface", h2::PREFACE[..10].to_vec()),
        ("300 connections that send only the preface and settings", hello()),
        ("300 connections with half a call", half_call),
    ] {
        let sockets = open(address, &greeting).await?;
        catalogue.judge(name, is_served(&mut victim).await);
        drop(sockets);
    }
    for (name, bytes) in frame_floods() {
        let stream = h2::say(address, &bytes).await?;
        catalogue.judge(name, is_served(&mut victim).await);
        drop(stream);
    }
    abandoned(bench, catalogue, &mut victim, leader).await?;
    victim.case(catalogue, "a valid batch afterwards", Want::Accepted, Batch::of(1).done()).await
}

async fn open(address: SocketAddr, greeting: &[u8]) -> Result<Vec<TcpStream>> {
    let mut sockets = Vec::with_capacity(SOCKETS);
    for number in 0..SOCKETS {
        let opened = tokio::time::timeout(SERVED_WITHIN, h2::say(address, greeting)).await;
        sockets.push(opened.with_context(|| format!("connection {number}"))??);
    }
    Ok(sockets)
}

/// Long sequences of frames, each of which is valid on its own.
fn frame_floods() -> Vec<(&'static str, Vec<u8>)> {
    let headers = h2::headers("/quipu.v1.Log/Fetch");
    let mut reset = hello();
    let mut calls = hello();
    for stream in (1..4000).step_by(2) {
        reset.extend(frame(HEADERS, END_HEADERS, stream, &headers));
        reset.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
        calls.extend(frame(HEADERS, END_HEADERS, stream, &headers));
    }
    let mut empty = hello();
    empty.extend(frame(HEADERS, END_HEADERS, 1, &headers));
    empty.extend(frame(DATA, 0, 1, &[]).repeat(20_000));
    let mut endless = hello();
    endless.extend(frame(HEADERS, 0, 1, &headers));
    endless.extend(frame(h2::CONTINUATION, 0, 1, &[0; 200]).repeat(5000));
    vec![
        ("2000 calls, each reset immediately", reset),
        ("2000 calls on one connection", calls),
        ("20,000 pings", [hello(), frame(PING, 0, 0, &[7; 8]).repeat(20_000)].concat()),
        ("20,000 settings", [hello(), frame(SETTINGS, 0, 0, &[]).repeat(20_000)].concat()),
        ("20,000 empty frames of data", empty),
        ("headers without an end", endless),
    ]
}

/// Calls that the client abandons before the response.
async fn abandoned(
    bench: &Bench,
    catalogue: &mut Catalogue,
    victim: &mut Victim<'_>,
    leader: u64,
) -> Result<()> {
    let channel = bench.channel(leader);
    for _ in 0..500 {
        let position = quipu_proto::v1::FetchPosition {
            topic_id: victim.topic.id.clone(),
            partition: 0,
            offset: victim.end,
            ..<_>::default()
        };
        let request = quipu_proto::v1::FetchRequest {
            max_wait_ms: 30_000,
            positions: vec![position],
            ..quipu_proto::v1::FetchRequest::default()
        };
        let wait = crate::api::bad_input::call::fetch(channel, request);
        let _ = tokio::time::timeout(Duration::from_millis(2), wait).await;
    }
    catalogue.judge("500 abandoned long polls", is_served(victim).await);
    Ok(())
}

/// Checks that a batch is stored within the timeout.
async fn is_served(victim: &mut Victim<'_>) -> Result<()> {
    let sent = tokio::time::timeout(SERVED_WITHIN, victim.send(Batch::of(1).done())).await;
    let reply = sent.context("a batch was not stored during the flood")??;
    let result = reply.map_err(|refusal| anyhow!("{refusal}"))?;
    anyhow::ensure!(result.base_offset == Some(victim.end), "{result:?}, not {}", victim.end);
    victim.end += 1;
    Ok(())
}
