//! Gives each test node a loopback address that no other one on this host has.
//!
//! The nodes of a cluster share their gossip port, and a restarted node needs its ports back, so the kernel
//! cannot choose those. Instead, a process owns 127.H.L.0/24 for as long as it holds the UDP port with the
//! bytes H and L, which the kernel does choose. It never uses an address twice.
#![expect(clippy::disallowed_types, reason = "the sockets only serve as locks")]

use std::{
    io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::Path,
};

use swarm_io::Lock;
use swarm_state::RequestError;

use crate::{
    errors::{invalid_argument, listen_error},
    state_file::StateFile,
};

struct Subnet {
    lock: UdpSocket,
    used: u8,
}

static SUBNETS: Lock<Vec<Subnet>> = Lock::new(Vec::new());

/// Returns the `chosen` address, that of the cluster member in this directory, or else an unused one.
pub(super) async fn address_for(
    data_dir: &Path,
    chosen: Option<IpAddr>,
) -> Result<IpAddr, RequestError> {
    // If the file is unreadable, the node's status says so.
    match StateFile::load(data_dir).await {
        Ok(Some(state)) if state.addresses.control.local.is_loopback() => {
            Ok(chosen.unwrap_or(state.addresses.control.local))
        }
        Ok(Some(_)) => Err(invalid_argument(
            "the data directory belongs to a real node, so a test node must not use it",
        )),
        Ok(None) | Err(_) => chosen
            .map_or_else(allocate, Ok)
            .map_err(|error| listen_error("127.0.0.1", error)),
    }
}

fn allocate() -> io::Result<IpAddr> {
    let mut subnets = SUBNETS.lock();
    if subnets.last().is_none_or(|subnet| subnet.used == 254) {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        subnets.push(Subnet { lock, used: 0 });
    }

    let subnet = subnets.last_mut().expect("there is at least one by now");
    let [high, low] = subnet.lock.local_addr()?.port().to_be_bytes();
    subnet.used += 1;
    Ok([127, high, low, subnet.used].into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn addresses_are_unique_and_their_subnets_stay_locked() {
        let addresses: BTreeSet<IpAddr> = (0..600).map(|_| allocate().unwrap()).collect();
        assert_eq!(addresses.len(), 600);

        for addr in addresses {
            let [_, high, low, _] = addr.to_string().parse::<Ipv4Addr>().unwrap().octets();
            let second_bind =
                UdpSocket::bind((Ipv4Addr::LOCALHOST, u16::from_be_bytes([high, low])));
            assert_eq!(second_bind.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
