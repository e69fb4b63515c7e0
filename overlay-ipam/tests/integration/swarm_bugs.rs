//! Known bugs of Docker Swarm's allocator. Each scenario runs against a model of Swarm's rules,
//! where it must fail, and against this crate, where it must pass.

use std::{collections::BTreeSet, net::IpAddr};

use crate::swarm_allocator::{Rules, SwarmAllocator};
use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, IpamError, Owner, PoolSpec, Reply, SubnetRequest,
};

/// The operations that the scenarios use.
pub(crate) trait Allocator {
    /// Creates a network, with an `--ip-range` if it is not empty.
    fn create_network(
        &mut self,
        network: &str,
        subnets: &[&str],
        range: &str,
    ) -> Result<(), String>;
    fn subnets(&self, network: &str) -> Vec<IpNet>;
    fn remove_network(&mut self, network: &str);
    /// Starts a task ("node/name") in these networks, optionally with a certain address.
    fn start_task(
        &mut self,
        task: &str,
        networks: &[&str],
        addr: Option<&str>,
    ) -> Result<(), String>;
    /// The leader fails after it has stored the pending tasks (task, network), but before it has
    /// allocated their addresses. The next leader does that.
    fn fail_over(&mut self, pending: &[(&str, &str)]);
    fn addrs(&self, task: &str) -> Vec<IpAddr>;
    fn stop_task(&mut self, task: &str);
    /// Removes a task without releasing its addresses, as when its node is lost.
    fn lose_task(&mut self, task: &str);
    /// Releases the addresses of tasks that no longer exist, if the allocator can find them.
    fn release_lost_addresses(&mut self);
    /// The number of addresses that are allocated to tasks.
    fn in_use(&self, network: &str) -> usize;
    fn add_pool(&mut self, base: &str) -> Result<(), String>;
}

type Scenario = fn(&mut dyn Allocator) -> Result<(), String>;

/// Checks that Swarm's rules lead to this failure, and that this crate has none.
fn compare(rules: Rules, failure: &str, scenario: Scenario) {
    assert_eq!(
        scenario(&mut SwarmAllocator::new(rules)),
        Err(failure.to_owned()),
        "Swarm's rules"
    );

    let mut ours = OurAllocator {
        ipam: Ipam::new(config()).unwrap(),
        tasks: BTreeSet::new(),
    };
    assert_eq!(scenario(&mut ours), Ok(()));
    assert_eq!(ours.ipam.audit(), Ok(()));
}

/// moby#37338: the release stops at the first network that does not exist, and the ingress address
/// stays allocated.
#[test]
fn addresses_leak_if_a_network_is_removed_before_its_tasks() {
    compare(Rules::Default, "the ingress address leaks", |allocator| {
        allocator.create_network("a", &[], "")?;
        allocator.create_network("ingress", &[], "")?;
        allocator.start_task("n1/t", &["a", "ingress"], None)?;
        allocator.remove_network("a");
        allocator.stop_task("n1/t");
        ensure(
            allocator.in_use("ingress") == 0,
            "the ingress address leaks",
        )
    });
}

/// moby#31694: the addresses of a task that disappears without a release are never free again.
#[test]
fn addresses_leak_if_a_task_is_lost() {
    compare(Rules::Default, "the address leaks", |allocator| {
        allocator.create_network("a", &[], "")?;
        allocator.create_network("b", &[], "")?;
        allocator.start_task("n1/lost", &["a", "b"], None)?;
        allocator.start_task("n2/running", &["a"], None)?;
        let running = allocator.addrs("n2/running");

        allocator.lose_task("n1/lost");
        ensure(allocator.in_use("a") == 2, "the task was stopped, not lost")?;

        allocator.release_lost_addresses();
        let in_use = [allocator.in_use("a"), allocator.in_use("b")];
        ensure(in_use == [1, 0], "the address leaks")?;
        ensure(
            allocator.addrs("n2/running") == running,
            "a running task loses its address",
        )
    });
}

/// moby#43052: that a network is full is only in the log of the leader.
#[test]
fn a_full_network_reports_no_error() {
    compare(
        Rules::Default,
        "accepted, but the task never starts",
        |allocator| {
            allocator.create_network("a", &["192.168.0.0/29"], "")?;
            let error = (0..9).find_map(|n| {
                allocator
                    .start_task(&format!("n1/t{n}"), &["a"], None)
                    .err()
            });
            let error = error.ok_or("accepted, but the task never starts")?;
            ensure(error.contains("5 in use"), &error)
        },
    );
}

/// moby#46756: with an `--ip-range` the overlap of the subnet is not checked.
#[test]
fn a_range_disables_the_overlap_check() {
    compare(
        Rules::Default,
        "two networks share addresses",
        |allocator| {
            allocator.create_network("a", &["10.5.0.0/24"], "")?;
            let result = allocator.create_network("b", &["10.5.0.0/16"], "10.5.0.128/25");
            let overlap = allocator
                .subnets("b")
                .contains(&"10.5.0.0/16".parse().unwrap());
            ensure(result.is_err() && !overlap, "two networks share addresses")
        },
    );
}

/// swarmkit#2398: an overlap is found after the network was created, and the user gets no error.
#[test]
fn an_overlap_reports_no_error() {
    compare(
        Rules::Default,
        "created, but never allocated",
        |allocator| {
            allocator.create_network("a", &["10.5.0.0/24"], "")?;
            let result = allocator.create_network("b", &["10.5.0.0/16"], "");
            let error = result.err().ok_or("created, but never allocated")?;
            ensure(error.contains("10.5.0.0/24 of network a"), &error)
        },
    );
}

/// swarmkit#2657: a subnet is allocated again while hosts still remove the old network.
#[test]
fn a_subnet_is_allocated_again_at_once() {
    compare(
        Rules::Default,
        "hosts still have routes of the old network",
        |allocator| {
            allocator.create_network("a", &[], "")?;
            let old = allocator.subnets("a");
            allocator.remove_network("a");
            allocator.create_network("b", &[], "")?;
            ensure(
                allocator.subnets("b") != old,
                "hosts still have routes of the old network",
            )
        },
    );
}

/// moby#48116: in a network with IPv4 and IPv6 a task gets only one address, of the first subnet.
#[test]
fn a_task_gets_only_one_ip_version() {
    compare(Rules::Default, "an address is missing", |allocator| {
        allocator.create_network("a", &["10.5.0.0/24", "fd00::/64"], "")?;
        allocator.start_task("n1/t", &["a"], None)?;
        let is_ipv4: Vec<bool> = allocator
            .addrs("n1/t")
            .iter()
            .map(IpAddr::is_ipv4)
            .collect();
        ensure(is_ipv4 == [true, false], "an address is missing")
    });
}

/// moby#52469: an IPv6 subnet is searched among those of IPv4, after the network was created.
#[test]
fn an_ipv6_subnet_is_not_found() {
    compare(
        Rules::OneAddressSpace,
        "cannot find address pool for poolID:fd00::/64",
        |allocator| {
            allocator.create_network("a", &["10.5.0.0/24", "fd00::/64"], "")?;
            allocator.start_task("n1/t", &["a"], None)
        },
    );
}

/// for-linux#973: every node allocates IPv6 addresses by itself, from the first one on.
#[test]
fn two_nodes_allocate_the_same_ipv6_address() {
    compare(
        Rules::NodesAllocateIpv6,
        "two tasks have the same address",
        |allocator| {
            allocator.create_network("a", &["10.5.0.0/24", "fd00::/64"], "")?;
            allocator.start_task("n1/t", &["a"], None)?;
            allocator.start_task("n2/u", &["a"], None)?;
            let (t, u) = (allocator.addrs("n1/t"), allocator.addrs("n2/u"));
            ensure(
                t.iter().all(|addr| !u.contains(addr)),
                "two tasks have the same address",
            )
        },
    );
}

/// moby#33795: a new leader allocates all addresses again, in the order of its store.
#[test]
fn addresses_change_when_a_manager_restarts() {
    compare(
        Rules::NewLeaderReallocates,
        "a running task gets another address",
        |allocator| {
            allocator.create_network("a", &[], "")?;
            allocator.start_task("n1/first", &["a"], None)?;
            allocator.start_task("n1/second", &["a"], None)?;
            allocator.stop_task("n1/first");
            let before = allocator.addrs("n1/second");
            allocator.fail_over(&[]);
            ensure(
                allocator.addrs("n1/second") == before,
                "a running task gets another address",
            )
        },
    );
}

/// swarmkit#2237: a new leader allocates addresses for pending tasks before it has read those of
/// all running tasks.
#[test]
fn a_new_leader_allocates_an_address_in_use() {
    compare(
        Rules::NewLeaderReadsOnce,
        "two tasks have the same address",
        |allocator| {
            allocator.create_network("a", &[], "")?;
            allocator.start_task("n1/z", &["a"], None)?;
            allocator.fail_over(&[("n1/b", "a")]);
            ensure(
                allocator.addrs("n1/b") != allocator.addrs("n1/z"),
                "two tasks have the same address",
            )
        },
    );
}

/// moby#38158: the pools of a running cluster cannot be changed.
#[test]
fn a_running_cluster_cannot_get_another_pool() {
    compare(
        Rules::Default,
        "set when the swarm is initialised",
        |allocator| {
            for n in 0..16 {
                allocator.create_network(&format!("a{n}"), &[], "")?;
            }
            allocator.add_pool("10.77.0.0/20")?;
            allocator.create_network("more", &[], "")?;
            ensure(
                allocator.subnets("more") == ["10.77.0.0/24".parse().unwrap()],
                "no subnet",
            )
        },
    );
}

/// moby#24170: services and their replicas cannot have fixed addresses.
#[test]
fn a_task_cannot_have_a_fixed_address() {
    compare(Rules::Default, "there is no such option", |allocator| {
        allocator.create_network("a", &["10.5.0.0/24"], "")?;
        allocator.start_task("n1/db", &["a"], Some("10.5.0.77"))?;
        ensure(
            allocator.addrs("n1/db") == ["10.5.0.77".parse::<IpAddr>().unwrap()],
            "another address",
        )
    });
}

struct OurAllocator {
    ipam: Ipam,
    /// The tasks that exist according to the orchestrator.
    tasks: BTreeSet<Owner>,
}

impl OurAllocator {
    fn apply(&mut self, command: &Command) -> Result<Reply, String> {
        let checked = self.ipam.check(0, command);
        let result = self.ipam.apply(0, command);
        assert_eq!(checked.is_err(), result.is_err());
        result.map_err(|error: IpamError| error.to_string())
    }
}

impl Allocator for OurAllocator {
    fn create_network(
        &mut self,
        network: &str,
        subnets: &[&str],
        range: &str,
    ) -> Result<(), String> {
        let request = |net: &&str| {
            let mut request = SubnetRequest::new(net.parse().unwrap());
            request.range = range.parse().ok();
            request
        };
        let subnets = subnets.iter().map(request).collect();
        self.apply(&Command::CreateNetwork {
            network: network.into(),
            subnets,
        })
        .map(drop)
    }

    fn subnets(&self, network: &str) -> Vec<IpNet> {
        self.ipam
            .subnets(&network.into())
            .iter()
            .map(|subnet| subnet.net)
            .collect()
    }

    fn remove_network(&mut self, network: &str) {
        self.apply(&Command::DeleteNetwork {
            network: network.into(),
        })
        .unwrap();
    }

    fn start_task(
        &mut self,
        task: &str,
        networks: &[&str],
        addr: Option<&str>,
    ) -> Result<(), String> {
        let request = |network: &&str| {
            AddressRequest::new(*network, Owner::Task(task.into()))
                .with_addrs(addr.map(|addr| addr.parse().unwrap()))
        };
        self.apply(&Command::Acquire {
            requests: networks.iter().map(request).collect(),
        })?;
        self.tasks.insert(Owner::Task(task.into()));
        Ok(())
    }

    fn fail_over(&mut self, pending: &[(&str, &str)]) {
        self.ipam = Ipam::restore(&self.ipam.snapshot()).unwrap();
        for (task, network) in pending {
            self.start_task(task, &[network], None).unwrap();
        }
    }

    fn addrs(&self, task: &str) -> Vec<IpAddr> {
        let owner = Owner::Task(task.into());
        self.ipam
            .networks()
            .flat_map(|network| self.ipam.leases(network, &owner))
            .map(|lease| lease.addr)
            .collect()
    }

    fn stop_task(&mut self, task: &str) {
        let owner = Owner::Task(task.into());
        self.tasks.remove(&owner);
        self.apply(&Command::ReleaseOwner { owner }).unwrap();
    }

    fn lose_task(&mut self, task: &str) {
        assert!(self.tasks.remove(&Owner::Task(task.into())));
    }

    fn release_lost_addresses(&mut self) {
        for owner in self.ipam.owners() {
            if !self.tasks.contains(&owner) {
                self.apply(&Command::ReleaseOwner { owner }).unwrap();
            }
        }
    }

    fn in_use(&self, network: &str) -> usize {
        self.ipam
            .usage(&network.into())
            .iter()
            .map(|usage| usize::try_from(usage.in_use).unwrap())
            .sum()
    }

    fn add_pool(&mut self, base: &str) -> Result<(), String> {
        let pool = PoolSpec {
            base: base.parse().unwrap(),
            subnet_len: 24,
        };
        self.apply(&Command::AddPool { pool }).map(drop)
    }
}

fn config() -> Config {
    let pools = vec![PoolSpec {
        base: "10.0.0.0/20".parse().unwrap(),
        subnet_len: 24,
    }];
    let mut config = Config::default();
    config.pools = pools;
    config
}

fn ensure(condition: bool, failure: &str) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(failure.to_owned())
    }
}
