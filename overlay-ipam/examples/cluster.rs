//! Allocates networks and addresses for a small cluster, and runs into some typical errors.
#![expect(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;

use overlay_ipam::{AddressRequest, Command, Ipam, Owner, Reply, SubnetRequest};

fn main() -> Result<(), Box<dyn Error>> {
    let mut ipam = Ipam::default();

    // By default, a network is assigned the next free /24 in 10.0.0.0/8.
    apply(&mut ipam, 0, &create("ingress", vec![]));
    apply(&mut ipam, 0, &create("web", vec![]));

    // Host bits in a requested subnet are cleared. The second request fails because it overlaps.
    let small = subnet("172.19.0.1/29")?;
    apply(&mut ipam, 0, &create("small", vec![small.clone()]));
    apply(&mut ipam, 0, &create("other", vec![small]));

    // The addresses of a service and its first task are allocated atomically.
    let task = Owner::Task("web.1".into());
    let vip = Owner::Vip("web".into());
    let requests = vec![request("web", vip), request("web", task.clone())];
    let acquire = Command::Acquire { requests };
    apply(&mut ipam, 1_000, &acquire);

    // A repeated command returns the same leases, so it is safe to retry.
    apply(&mut ipam, 1_000, &acquire);

    // A stopped task's address is quarantined for 30 seconds, so only the second attempt succeeds.
    apply(&mut ipam, 2_000, &Command::ReleaseOwner { owner: task });
    let mut same_addr = request("web", Owner::Task("web.2".into()));
    same_addr.addrs = vec!["10.0.1.3".parse()?];
    let acquire = Command::Acquire {
        requests: vec![same_addr],
    };
    apply(&mut ipam, 3_000, &acquire);
    apply(&mut ipam, 32_000, &acquire);

    // A /29 has room for five tasks.
    for index in 0..6 {
        let task = Owner::Task(format!("small.{index}").into());
        let requests = vec![request("small", task)];
        apply(&mut ipam, 40_000, &Command::Acquire { requests });
    }

    // Grow the full network in place, keeping all existing addresses.
    let grow = Command::GrowNetwork {
        network: "small".into(),
        subnet: subnet("172.19.0.0/28")?,
    };
    apply(&mut ipam, 40_000, &grow);

    println!("{}", ipam.explain("172.19.0.6".parse()?));
    println!("{:?}", ipam.usage(&"small".into()));
    ipam.audit()?;
    Ok(())
}

fn create(network: &str, subnets: Vec<SubnetRequest>) -> Command {
    Command::CreateNetwork {
        network: network.into(),
        subnets,
    }
}

fn subnet(prefix: &str) -> Result<SubnetRequest, Box<dyn Error>> {
    Ok(SubnetRequest::new(prefix.parse()?))
}

fn request(network: &str, owner: Owner) -> AddressRequest {
    AddressRequest::new(network, owner)
}

/// Applies a command at a time in milliseconds, and prints the result.
fn apply(ipam: &mut Ipam, at_ms: u64, command: &Command) {
    match ipam.apply(at_ms, command) {
        Ok(Reply::Subnets(subnets)) => {
            for subnet in subnets {
                print!("subnet  {}", subnet.net);
                if let Some(requested) = subnet.normalised_from {
                    print!(" (from {requested})");
                }
                println!(", gateway {}", subnet.gateway);
            }
        }
        Ok(Reply::Leases(leases)) => {
            for lease in leases {
                println!(
                    "lease   {}/{} for {}",
                    lease.addr, lease.prefix_len, lease.owner
                );
            }
        }
        Ok(_) => println!("done"),
        Err(error) => println!("error   {error}"),
    }
}
