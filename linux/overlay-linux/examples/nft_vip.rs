//! A virtual IP (VIP) with two backends, in a network namespace of this process. Runs as root, and
//! as an ordinary user in a user namespace.
#![allow(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "an example with real traffic"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Write, read_to_string};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::thread;

use overlay_linux::nft::{Nft, NftError, Ruleset};
use overlay_linux::{netns::NetNs, userns};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
const BACKEND_A: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const BACKEND_B: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 3));
const PORT: u16 = 8080;

fn main() -> Result<(), Box<dyn Error>> {
    // An ordinary user may create network namespaces only inside a user namespace.
    if NetNs::create().is_err() {
        userns::enter_as_root().map_err(|error| error.to_string())?;
    }

    // From here on, all sockets and rules are in a new namespace. The host is not changed.
    NetNs::create()?.enter()?;
    start_backend(BACKEND_A)?;
    start_backend(BACKEND_B)?;
    let mut nft = Nft::open()?;

    set_backends(&mut nft, &[BACKEND_A, BACKEND_B])?;
    for _ in 0..4 {
        println!("answer from {}", connect()?);
    }

    set_backends(&mut nft, &[BACKEND_B])?;
    for _ in 0..2 {
        println!("answer from {}", connect()?);
    }

    println!("cleanup: {}", nft.clear()?.ops.join(", "));
    Ok(())
}

/// Starts a server that answers each connection with its own address.
fn start_backend(address: IpAddr) -> io::Result<()> {
    let listener = TcpListener::bind((address, PORT))?;
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(address.to_string().as_bytes());
        }
    });
    Ok(())
}

/// Describes the complete rules. Only the differences are sent to the kernel.
fn set_backends(nft: &mut Nft, backends: &[IpAddr]) -> Result<(), NftError> {
    let services = BTreeMap::from([(VIP, backends.to_vec())]);
    let report = nft.reconcile(&Ruleset::virtual_ips("vips", &services))?;

    println!("backends {backends:?}: {} operations", report.ops.len());
    Ok(())
}

/// Connects to the VIP. Returns the address of the backend.
fn connect() -> io::Result<String> {
    read_to_string(TcpStream::connect((VIP, PORT))?)
}
