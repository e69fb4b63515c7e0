//! A virtual IP with two backends, in a network namespace of this process.
//!
//! `cargo run -p overlay-linux --example nft_vip`, as root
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

use overlay_linux::netns::NetNs;
use overlay_linux::nft::{Nft, NftError, Ruleset};

const VIP: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);
const BACKENDS: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3)];
const PORT: u16 = 8080;

fn main() -> Result<(), Box<dyn Error>> {
    let netns = match NetNs::create() {
        Ok(netns) => netns,
        Err(error) => {
            println!("skipped: cannot create a network namespace: {error}");
            return Ok(());
        }
    };
    let mut nft = Nft::open_in(&netns)?;
    netns.run(|| run(&mut nft).map_err(|error| error.to_string()))??;
    Ok(())
}

fn run(nft: &mut Nft) -> Result<(), Box<dyn Error>> {
    for backend in BACKENDS {
        let listener = TcpListener::bind((backend, PORT))?;
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.write_all(backend.to_string().as_bytes());
            }
        });
    }
    set_backends(nft, &BACKENDS)?;
    println!(
        "two backends:  {} {} {} {}",
        connect()?,
        connect()?,
        connect()?,
        connect()?
    );
    set_backends(nft, &BACKENDS)?;
    set_backends(nft, BACKENDS.get(1..).unwrap_or_default())?;
    println!("one backend:   {} {}", connect()?, connect()?);
    println!("clear:         {}", nft.clear()?.ops.join(", "));
    Ok(())
}

/// Sends only the differences to the current rules.
fn set_backends(nft: &mut Nft, backends: &[Ipv4Addr]) -> Result<(), NftError> {
    let backends: Vec<IpAddr> = backends.iter().copied().map(IpAddr::V4).collect();
    let rules = Ruleset::virtual_ips("vips", &BTreeMap::from([(VIP.into(), backends)]));
    println!("operations:    {:?}", nft.reconcile(&rules)?.ops);
    Ok(())
}

/// Connects to the virtual IP. Returns the address of the backend.
fn connect() -> io::Result<String> {
    read_to_string(TcpStream::connect((VIP, PORT))?)
}
