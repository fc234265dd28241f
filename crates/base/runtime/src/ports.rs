//! Port allocation for local nodes that are stopped and restarted.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

/// The ports to allocate from. They are below the ephemeral port range. Otherwise, while a node is
/// down, an outgoing connection of a client or peer could take the port on which that node will
/// listen again.
const RANGE: Range<u16> = 10_000..32_000;

/// How many ports this process has probed.
static PROBED: AtomicU16 = AtomicU16::new(0);

/// Returns `count` unused ports. This process returns each port only once, and different processes
/// start at different points in the range.
///
/// # Errors
/// `AddrInUse` if there are not enough free ports.
pub fn free_ports(count: usize) -> io::Result<Vec<SocketAddr>> {
    let ports: Vec<SocketAddr> =
        (0..RANGE.len()).map(|_| next_candidate()).filter(is_free).take(count).collect();
    if ports.len() < count {
        let message = format!("{} ports from {RANGE:?} are free, {count} are needed", ports.len());
        return Err(io::Error::new(io::ErrorKind::AddrInUse, message));
    }
    Ok(ports)
}

fn next_candidate() -> SocketAddr {
    let width = u32::from(RANGE.end - RANGE.start);
    // Multiply by a prime, so that processes with adjacent ids do not get adjacent ports.
    let process_start = std::process::id().wrapping_mul(7919) % width;
    let position = (process_start + u32::from(PROBED.fetch_add(1, Ordering::Relaxed))) % width;
    let port = RANGE.start
        + u16::try_from(position).expect("the position is below the width of the range");
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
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
        assert_eq!(bound.unwrap().len(), 100, "all ports can be bound at the same time");
        let too_many = free_ports(40_000).unwrap_err();
        assert_eq!(too_many.kind(), io::ErrorKind::AddrInUse);
    }
}
