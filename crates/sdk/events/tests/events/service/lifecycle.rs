//! Stopping a service, and its health.

use std::net::SocketAddr;

use quipu_events::{Service, ServiceState, Stopping};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::*;

/// Reports its start with a note, and replies `filed.number` seconds after the service begins to stop.
async fn slow(filed: Filed, bus: Bus, stopping: Stopping) -> Result<Scored, Nack> {
    assert!(!stopping.is_stopping());
    bus.publish(Noted("started".into())).await?;
    stopping.wait().await;
    assert!(stopping.is_stopping());
    sleep(Duration::from_secs(filed.number.into())).await;
    Ok(Scored(0))
}

#[tokio::test(start_paused = true)]
async fn a_stop_lets_running_handlers_finish_and_the_next_member_repeats_nothing() {
    let bus = bus().await;
    bus.publish(filed(24)).await.unwrap();
    bus.publish(filed(1)).await.unwrap();
    Service::new(&bus).on(slow).run_until(bus.next::<Noted>()).await.unwrap();
    assert_eq!(events(&bus, "scores").await.len(), 1);
    let stopped = Instant::now();
    let _next = Service::new(&bus).on(score).start();
    assert_eq!([bus.next::<Scored>().await.0, bus.next::<Scored>().await.0], [0, 1]);
    assert!(stopped.elapsed() < Duration::from_secs(1), "{:?}", stopped.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_exceeds_the_grace_period_leaves_its_event_to_the_next_member() {
    let bus = bus().await;
    bus.publish(filed(4)).await.unwrap();
    let running = Service::new(&bus).on(slow).grace(Duration::from_secs(3)).start();
    bus.next::<Noted>().await;
    let begun = Instant::now();
    running.stop().await.unwrap();
    assert_eq!(begun.elapsed().as_secs(), 3);
    let _next = Service::new(&bus).on(score).start();
    assert_eq!(bus.next::<Scored>().await, Scored(4));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_service_leaves_its_event_to_the_next_member() {
    let bus = bus().await;
    bus.publish(filed(4)).await.unwrap();
    let running = Service::new(&bus).on(slow).start();
    bus.next::<Noted>().await;
    drop(running);
    let _next = Service::new(&bus).on(score).start();
    assert_eq!(bus.next::<Scored>().await, Scored(4));
}

#[tokio::test(start_paused = true)]
async fn a_service_can_be_stopped_while_it_starts() {
    let bus = bus().await;
    bus.publish(filed(1)).await.unwrap();
    let running = Service::new(&bus).on(score).start();
    assert_eq!(running.state(), ServiceState::Starting);
    running.stop().await.unwrap();
    assert_eq!(running.state(), ServiceState::Stopped);
    assert_eq!(events(&bus, "scores").await, []);
}

/// The status code and the body of the response to a request.
async fn probe(address: SocketAddr, request_line: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(format!("{request_line} HTTP/1.1\r\nhost: court\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    timeout(DEADLINE, socket.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
    Ok(format!("{} {body}", &head["HTTP/1.1 ".len()..][..3]))
}

// Paused time would advance while the test waits for a socket.
#[tokio::test]
async fn the_probes_follow_the_state_of_the_service() {
    let bus = bus().await;
    bus.publish(filed(3_600)).await.unwrap();
    let service = Service::new(&bus).on(slow).grace(Duration::from_secs(3_600));
    let running = service.health("127.0.0.1:0").start();
    let address = running.health_address().unwrap();
    bus.next::<Noted>().await;
    assert_eq!(probe(address, "GET /health/ready").await.unwrap(), "200 ready\n");
    assert_eq!(probe(address, "HEAD /health/live?full").await.unwrap(), "200 ");
    assert!(probe(address, "GET /health").await.unwrap().starts_with("404 use GET /health/live"));

    assert!(futures::poll!(std::pin::pin!(running.stop())).is_pending());
    assert_eq!(running.state(), ServiceState::Stopping);
    assert_eq!(probe(address, "GET /health/ready").await.unwrap(), "503 stopping\n");
    assert_eq!(probe(address, "GET /health/live").await.unwrap(), "200 live\n");
}

#[tokio::test]
async fn idle_connections_and_endless_requests_do_not_block_the_probes() {
    let bus = bus().await;
    let running = Service::new(&bus).on(score).health("127.0.0.1:0").start();
    let address = running.health_address().unwrap();
    let mut idle = Vec::new();
    for _ in 0..70 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let mut endless = TcpStream::connect(address).await.unwrap();
    let sending = async { while endless.write_all(&[0xff; 4_096]).await.is_ok() {} };
    timeout(DEADLINE, sending).await.expect("the service closes the connection");
    assert_eq!(probe(address, "GET /health/live").await.unwrap(), "200 live\n");
    let oldest = timeout(DEADLINE, idle[0].read(&mut [0])).await.unwrap();
    assert_eq!(oldest.unwrap(), 0, "the oldest connection is closed");
}
