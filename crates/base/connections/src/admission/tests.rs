//! Tests with a small port and a manually advanced clock.

use std::net::Ipv4Addr;

use super::*;
use crate::shares::Shares;

const NOW: Duration = Duration::from_secs(100);

impl Socket for &'static str {
    fn is_silent(&self) -> bool {
        *self == "silent"
    }
}

fn address(last: usize) -> IpAddr {
    Ipv4Addr::from(0x0A00_0000 + u32::try_from(last).unwrap()).into()
}

fn port(connections: usize, per_address: usize) -> Admission<&'static str> {
    Admission::new(Limits { connections, per_address })
}

/// Admits all connections that may be served now.
fn serve(
    port: &mut Admission<&'static str>,
    now: Duration,
) -> Vec<AdmittedConnection<&'static str>> {
    std::iter::from_fn(|| port.admit_next(now)).collect()
}

fn closed(admitted: &[AdmittedConnection<&'static str>]) -> Vec<Reason> {
    admitted.iter().filter_map(|connection| connection.shared_state.close_reason()).collect()
}

#[test]
fn a_full_port_closes_the_oldest_connection_without_a_request_and_keeps_the_others() {
    let mut port = port(4, 4);
    for last in 0..4 {
        assert_eq!(port.arrive(address(last), "", NOW), Ok(Arrival::Queued));
    }
    let admitted = serve(&mut port, NOW);
    port.record_opened(admitted[0].id);
    assert_eq!(port.arrive(address(9), "late", NOW), Ok(Arrival::ReplacedOldest(Reason::PortFull)));
    assert_eq!(
        admitted[0].shared_state.close_reason(),
        None,
        "this connection has made a valid request"
    );
    assert_eq!(admitted[1].shared_state.close_reason(), Some(Reason::PortFull));
    assert_eq!(closed(&admitted).len(), 1);
    assert_eq!(port.admit_next(NOW).unwrap().socket, "late");
}

#[test]
fn a_port_full_of_clients_refuses_the_next() {
    let mut port = port(2, 2);
    for last in 0..2 {
        port.arrive(address(last), "", NOW).unwrap();
        let connection = port.admit_next(NOW).unwrap();
        port.record_opened(connection.id);
    }
    assert_eq!(port.arrive(address(3), "", NOW), Err(Reason::PortFull));
    assert_eq!(port.counts(), Counts { open: 2, ..Counts::default() });
}

#[test]
fn one_address_has_no_more_than_its_share() {
    let mut port = port(100, 3);
    for _ in 0..3 {
        port.arrive(address(1), "", NOW).unwrap();
        let connection = port.admit_next(NOW).unwrap();
        port.record_opened(connection.id);
    }
    assert_eq!(port.arrive(address(1), "", NOW), Err(Reason::AddressFull));
    assert_eq!(port.arrive(address(2), "", NOW), Ok(Arrival::Queued));
}

#[test]
fn silent_connections_expire_after_ten_seconds() {
    let mut port = port(1_000, 1_000);
    for _ in 0..100 {
        port.arrive(address(1), "", NOW).unwrap();
    }
    let admitted = serve(&mut port, NOW);
    assert_eq!(admitted.len(), ADDRESS_OPENING_MAX, "the other connections wait");
    assert_eq!(port.expire(NOW + Duration::from_millis(9_999)), 0);
    assert_eq!(port.expire(NOW + FIRST_REQUEST_WAIT), 100);
    assert_eq!(closed(&admitted), [Reason::NoRequest; ADDRESS_OPENING_MAX]);
    assert_eq!(port.counts(), Counts::default());
    assert!(
        port.addresses.is_empty() && port.round_robin.is_empty(),
        "no state is left for the address"
    );
}

#[test]
fn a_thousand_clients_that_come_at_once_are_all_served() {
    let mut port = port(10_000, 1_000);
    for _ in 0..1_000 {
        assert_eq!(port.arrive(address(1), "", NOW), Ok(Arrival::Queued));
    }
    let mut served = 0;
    // Each connection makes its request 50 ms after it is admitted.
    for step in 1..100 {
        let now = NOW + Duration::from_millis(50 * step);
        let admitted = serve(&mut port, now);
        served += admitted.len();
        assert!(closed(&admitted).is_empty());
        admitted.iter().for_each(|connection| port.record_opened(connection.id));
    }
    assert_eq!((served, port.counts().open), (1_000, 1_000));
}

#[test]
fn ten_thousand_silent_connections_delay_a_client_by_less_than_a_second() {
    let mut port = port(20_000, 1_000);
    for last in 0..10_000 {
        port.arrive(address(last % 10), "silent", NOW).unwrap();
    }
    let silent = serve(&mut port, NOW);
    assert_eq!(silent.len(), OPENING_MAX);
    port.arrive(address(77), "client", NOW).unwrap();
    assert!(port.admit_next(NOW).is_none(), "opening connections are not evicted immediately");
    let now = NOW + Duration::from_millis(500);
    assert_eq!(port.next_deadline(NOW), Some(now));
    let admitted = serve(&mut port, now);
    assert!(
        admitted.iter().any(|connection| connection.socket == "client"),
        "addresses are served round-robin"
    );
    assert_eq!(closed(&silent), vec![Reason::Evicted; admitted.len()]);
    assert_eq!(port.counts().opening, OPENING_MAX);
    assert_eq!(port.next_deadline(now), Some(now + OPENING_TIME_MIN), "the port does not spin");
}

#[test]
fn slow_clients_that_reconnect_at_once_all_log_in() {
    for (clients, addresses, login_seconds) in
        [(300, 1, 2), (900, 1, 8), (600, 6, 3), (600, 600, 3)]
    {
        let mut port = port(10_000, 1_000);
        let login = Duration::from_secs(login_seconds);
        let mut now = NOW;
        while port.counts().open < clients {
            assert!(now < NOW + login * 40, "{addresses} addresses: {:?}", port.counts());
            port.expire(now);
            for from in (0..addresses).map(address) {
                let connected = port.addresses.get(&from).map_or(0, |entry| entry.connections);
                for _ in connected..clients / addresses {
                    port.arrive(from, "", now).unwrap();
                }
            }
            serve(&mut port, now);

            now += OPENING_TIME_MIN;
            while let Some((&id, oldest)) = port.longest_opening(None)
                && oldest.admitted_at + login <= now
            {
                port.record_opened(id);
            }
        }
    }
}

#[test]
fn a_flood_gives_way_before_a_slow_client_from_another_address() {
    let mut port = port(10_000, 1_000);
    for last in 0..OPENING_MAX / 2 {
        port.arrive(address(last % 10), "silent", NOW).unwrap();
    }
    port.arrive(address(77), "client", NOW).unwrap();
    for last in 0..200 {
        port.arrive(address(last % 10), "silent", NOW).unwrap();
    }
    let admitted = serve(&mut port, NOW);

    assert!(!serve(&mut port, NOW + OPENING_TIME_MIN).is_empty());

    let client = admitted.iter().find(|connection| connection.socket == "client").unwrap();
    assert_eq!(client.shared_state.close_reason(), None);
}

#[test]
fn a_connection_that_ends_leaves_its_place_whatever_it_did() {
    let mut port = port(10, 10);
    for _ in 0..3 {
        port.arrive(address(1), "", NOW).unwrap();
    }
    let admitted = serve(&mut port, NOW);
    port.record_opened(admitted[0].id);
    admitted.iter().for_each(|connection| port.record_ended(connection.id));
    assert_eq!(port.counts(), Counts::default());
    assert!(port.addresses.is_empty());
}

#[test]
fn a_full_port_reports_the_problem_for_a_minute() {
    let mut port = port(2, 1);
    assert_eq!(port.problem("client", NOW), None);
    port.arrive(address(1), "", NOW).unwrap();
    let connection = port.admit_next(NOW).unwrap();
    port.record_opened(connection.id);
    port.arrive(address(1), "", NOW).unwrap_err();
    let full = port.problem("client", NOW).unwrap().to_string();
    assert!(
        full.starts_with(
            "10.0.0.1 has reached the per-address limit of 1 connections to the client port"
        ),
        "{full}"
    );
    assert_eq!(port.problem("client", NOW + Duration::from_secs(61)), None);
}

#[test]
fn an_eviction_is_a_warning_for_a_minute_and_no_problem() {
    for (limit, mut port, addresses, connections) in [
        ("connections", port(10, 10), 2, 11),
        ("connections of an address", port(100, 10), 1, 11),
        ("opening", port(1_000, 1_000), 10, OPENING_MAX + 1),
        ("opening of an address", port(1_000, 1_000), 1, ADDRESS_OPENING_MAX + 1),
    ] {
        assert_eq!(port.warning("client", NOW), None);
        for number in 0..connections {
            port.arrive(address(number % addresses), "silent", NOW).unwrap();
        }
        serve(&mut port, NOW);
        let now = NOW + OPENING_TIME_MIN;
        serve(&mut port, now);

        assert_eq!(port.problem("client", now), None, "{limit}");
        let warning = port.warning("client", now).expect(limit).problem;
        assert!(warning.contains("most recently from 10.0.0."), "{limit}: {warning}");
        assert_eq!(port.warning("client", NOW + Duration::from_secs(61)), None, "{limit}");
    }
}

#[test]
fn a_client_that_reads_no_response_is_closed_and_reported() {
    let mut port = port(2, 2);
    port.arrive(address(1), "", NOW).unwrap();
    let connection = port.admit_next(NOW).unwrap();
    port.record_opened(connection.id);
    connection.shared_state.unread.add_piece(NOW);
    assert_eq!(port.sweep(NOW + Duration::from_secs(20)).unwrap().closed_count, 0);
    assert_eq!(port.problem("client", NOW + Duration::from_secs(20)), None);
    let now = NOW + Duration::from_secs(40);
    assert_eq!(port.sweep(now).unwrap().closed_count, 1);
    assert_eq!(connection.shared_state.close_reason(), Some(Reason::NotReading));
    let named = port.problem("client", now).unwrap().to_string();
    assert!(named.starts_with("a client at 10.0.0.1 did not read its responses"), "{named}");
}

#[test]
fn nothing_is_accepted_while_many_closed_connections_have_not_ended() {
    let mut port = port(70, 70);
    for last in 0..70 {
        port.arrive(address(last), "", NOW).unwrap();
    }
    let admitted = serve(&mut port, NOW);
    assert!(port.may_accept());
    port.expire(NOW + FIRST_REQUEST_WAIT);
    assert!(!port.may_accept(), "{} closed connections have not terminated", port.ending.len());
    admitted.iter().for_each(|connection| port.record_ended(connection.id));
    assert_eq!((port.may_accept(), port.ending.len()), (true, 0));
}

#[test]
fn the_end_of_a_client_that_did_not_read_is_not_mistaken_for_that_of_a_silent_one() {
    let mut port = port(70, 70);
    for _ in 0..=ENDING_MAX {
        port.arrive(address(1), "", NOW).unwrap();
    }
    let not_reading = serve(&mut port, NOW).remove(0);
    port.record_opened(not_reading.id);
    not_reading.shared_state.unread.add_piece(NOW);

    let later = NOW + Duration::from_secs(40);
    assert_eq!(port.expire(later), ENDING_MAX);
    assert_eq!(port.sweep(later).unwrap().closed_count, 1);
    port.record_ended(not_reading.id);

    assert!(!port.may_accept());
}

#[test]
fn silent_connections_keep_no_client_of_their_address_out_of_any_port() {
    for descriptors in [1_024, 20_000] {
        let mut shares = Shares::new(descriptors, Limits::default());
        let http = shares.take_http();
        for (name, limits) in [
            ("client or Kafka", shares.per_client_port(2)),
            ("HTTP", http),
            ("peer", shares.peer),
            ("metrics", shares.metrics),
        ] {
            let case = format!("the {name} port with {descriptors} descriptors");
            let mut port = Admission::new(limits);
            for _ in 0..1_100 {
                port.arrive(address(1), "silent", NOW).unwrap();
            }
            serve(&mut port, NOW);

            port.arrive(address(1), "client", NOW).unwrap();
            let now = NOW + OPENING_TIME_MIN;
            let admitted = serve(&mut port, now);
            let client = admitted.iter().find(|it| it.socket == "client").expect(&case);
            client.shared_state.note_read(1);

            // The flood continues during the login.
            for _ in 0..2 * ADDRESS_OPENING_MAX {
                port.arrive(address(1), "silent", now).unwrap();
                serve(&mut port, now);
            }
            assert_eq!(client.shared_state.close_reason(), None, "{case}");
        }
    }
}

#[test]
fn a_port_full_of_unfinished_handshakes_spares_a_client_that_has_not_been_read_yet() {
    let mut port = port(10, 10);
    for _ in 0..9 {
        port.arrive(address(1), "", NOW).unwrap();
        port.admit_next(NOW).unwrap().shared_state.note_read(1);
    }
    port.arrive(address(2), "client", NOW).unwrap();
    let client = port.admit_next(NOW).unwrap();

    assert_eq!(port.arrive(address(1), "", NOW), Ok(Arrival::ReplacedOldest(Reason::PortFull)));
    assert_eq!(client.shared_state.close_reason(), None);
}
