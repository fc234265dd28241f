//! Port allocation for local nodes that are stopped and restarted.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// The ports to allocate from. They are below the ephemeral port range. Otherwise, while a node is
/// down, an outgoing connection of a client or peer could take the port on which that node will
/// listen again.
const RANGE: Range<u16> = 10_000..32_000;

/// The length of this file is the number of ports that all processes have probed. Ports belong to
/// the machine, so the path does not depend on `TMPDIR`.
const SHARED_COUNTER: &str = "/tmp/quipu-ports";

/// Returns `count` unused ports.
///
/// The processes of a machine take turns from one sequence. The port of a node that is down is
/// therefore not returned again until the whole range has been used.
///
/// # Errors
/// `AddrInUse` if there are not enough free ports.
pub fn free_ports(count: usize) -> io::Result<Vec<SocketAddr>> {
    free_ports_in(&RANGE, count)
}

fn free_ports_in(range: &Range<u16>, count: usize) -> io::Result<Vec<SocketAddr>> {
    let candidates = range.clone().map(|_| next_candidate(range));
    let ports: Vec<SocketAddr> = candidates.filter(is_free).take(count).collect();
    if ports.len() < count {
        let message = format!("{} ports from {range:?} are free, {count} are needed", ports.len());
        return Err(io::Error::new(io::ErrorKind::AddrInUse, message));
    }
    Ok(ports)
}

fn next_candidate(range: &Range<u16>) -> SocketAddr {
    let number = next_shared_number().unwrap_or_else(|_| next_private_number());
    let position = number % u64::from(range.end - range.start);
    let position = u16::try_from(position).expect("the position is below the width of the range");
    SocketAddr::from((Ipv4Addr::LOCALHOST, range.start + position))
}

/// An append is atomic, so no two callers get the same number.
fn next_shared_number() -> io::Result<u64> {
    if Path::new(SHARED_COUNTER).symlink_metadata().is_ok_and(|it| !it.is_file()) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut counter = File::options().create(true).append(true).open(SHARED_COUNTER)?;
    counter.write_all(b".")?;
    counter.stream_position()
}

/// For a process that cannot write the shared counter, as when another user owns it.
fn next_private_number() -> u64 {
    static PROBED: AtomicU64 = AtomicU64::new(0);
    // Multiply by a prime, so that processes with adjacent ids do not get adjacent ports.
    u64::from(std::process::id()) * 7919 + PROBED.fetch_add(1, Ordering::Relaxed)
}

fn is_free(address: &SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_free_differ_and_are_below_those_of_connections() {
        let mut ports = free_ports(50).unwrap();
        ports.extend(free_ports(50).unwrap());
        assert!(ports.iter().all(|address| RANGE.contains(&address.port())));
        let bound: Result<Vec<_>, _> = ports.iter().map(TcpListener::bind).collect();
        let bound = bound.unwrap();
        assert_eq!(bound.len(), 100, "all ports can be bound at the same time");

        let used = ports[0].port();
        let error = free_ports_in(&(used..used + 1), 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
