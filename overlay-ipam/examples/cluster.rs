//! Networks and addresses of a small cluster, with some typical errors.
#![expect(clippy::print_stdout, reason = "an example prints")]

use overlay_ipam::{AddressRequest, Command, Ipam, IpamError, Owner, Reply, SubnetRequest};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut ipam = Ipam::default();
    for network in ["ingress", "web"] {
        print(ipam.apply(
            0,
            &Command::CreateNetwork {
                network: network.into(),
                subnets: vec![],
            },
        ));
    }
    // The host bits of the subnet are cleared. The second network overlaps the first one.
    for network in ["small", "other"] {
        let request = SubnetRequest {
            subnet: Some("172.19.0.1/29".parse()?),
            ..SubnetRequest::default()
        };
        let subnets = vec![request];
        print(ipam.apply(
            0,
            &Command::CreateNetwork {
                network: network.into(),
                subnets,
            },
        ));
    }

    // A service and its first task get their addresses together, or none.
    let task = Owner::Task("web.1".into());
    let requests = vec![
        request("web", Owner::Vip("web".into())),
        request("web", task.clone()),
    ];
    print(ipam.apply(
        1_000,
        &Command::Acquire {
            requests: requests.clone(),
        },
    ));
    print(ipam.apply(1_000, &Command::Acquire { requests })); // the same leases again

    // The address of a stopped task is in quarantine for 30 seconds.
    print(ipam.apply(2_000, &Command::ReleaseOwner { owner: task }));
    let mut same_addr = request("web", Owner::Task("web.2".into()));
    same_addr.addr = Some("10.0.1.3".parse()?);
    print(ipam.apply(
        3_000,
        &Command::Acquire {
            requests: vec![same_addr.clone()],
        },
    ));
    print(ipam.apply(
        32_000,
        &Command::Acquire {
            requests: vec![same_addr],
        },
    ));

    // A full network grows in place. No address changes.
    for index in 0..6 {
        let requests = vec![request(
            "small",
            Owner::Task(format!("small.{index}").into()),
        )];
        print(ipam.apply(40_000, &Command::Acquire { requests }));
    }
    let larger = SubnetRequest {
        subnet: Some("172.19.0.0/28".parse()?),
        ..SubnetRequest::default()
    };
    print(ipam.apply(
        40_000,
        &Command::GrowNetwork {
            network: "small".into(),
            subnet: larger,
        },
    ));
    println!("{}", ipam.explain("172.19.0.6".parse()?));
    println!("{:?}", ipam.usage(&"small".into()));
    Ok(ipam.audit()?)
}

fn request(network: &str, owner: Owner) -> AddressRequest {
    AddressRequest {
        network: network.into(),
        owner,
        addr: None,
    }
}

fn print(result: Result<Reply, IpamError>) {
    match result {
        Ok(Reply::Subnets(subnets)) => {
            for subnet in subnets {
                let from = subnet
                    .normalised_from
                    .map(|from| format!(" (from {from})"))
                    .unwrap_or_default();
                println!("subnet  {}{from}, gateway {}", subnet.net, subnet.gateway);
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
        Ok(Reply::Done) => println!("done"),
        Err(error) => println!("error   {error}"),
    }
}
