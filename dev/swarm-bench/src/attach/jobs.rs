//! What the network of one short job costs: create a network, attach, first packet, detach, remove the network.
#![expect(clippy::disallowed_types, reason = "the benchmark is a real client")]

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use ipnet::IpNet;
use overlay_lab::{Guest, Lab};
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::DemoError;
use swarm_node::{AccessPolicy, Role};
use test_cluster::{Isolation, SubprocessNode};
use tokio::{runtime::Handle, task::block_in_place};

use super::plugin::Container;
use super::sides::{Bridge, Embedded, Ip, Job, Side};
use super::{AttachArgs, LONG_PAUSE, Results, Shape, median};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::process::NFT;
use crate::rows::RATIO;
use crate::store::{Order, ask, start_program};

/// A host for our jobs, one for the baselines, and a server that all jobs connect to.
struct Testbed {
    ours: Embedded,
    /// A node without other workloads, if `ours` has some.
    empty: Option<Embedded>,
    bridge: Bridge,
    ip: Ip,
    has_guests: bool,
    dir: PathBuf,
    next_number: AtomicU32,
    _lab: Lab,
}

/// In milliseconds per job.
struct Cost {
    cpu: f64,
    /// From the start of the job until its first connection is established.
    first_packet: f64,
}

/// Measures one shape on hosts of its own.
///
/// # Errors
///
/// A host did not start, or a step of a job failed.
pub(super) async fn measure(
    args: &AttachArgs,
    shape: Shape,
    dir: &Path,
    reference: &Path,
    results: &mut Results,
) -> Result<(), BenchError> {
    let (networks, workloads_in_each) = match shape {
        Shape::Workloads => (1, args.present),
        Shape::Networks => (args.networks, 1),
        Shape::Full => (1, args.full),
        Shape::Alone | Shape::Burst | Shape::Tap | Shape::Worker | Shape::Plugin => (0, 0),
    };
    let testbed = Testbed::start(&dir.join(shape.name()), reference, shape, networks > 0).await?;

    block_in_place(|| {
        let _others = testbed.add_others(networks, workloads_in_each)?;
        for round in 1..=args.rounds {
            out::stderr_line(format_args!("{}: round {round}", shape.name()));
            testbed.measure_round(args, shape, round, results)?;
        }
        Ok(())
    })
}

impl Testbed {
    async fn start(
        dir: &Path,
        reference: &Path,
        shape: Shape,
        is_crowded: bool,
    ) -> Result<Self, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let size = if shape == Shape::Worker { 2 } else { 1 };
        let ours = start_cluster(&mut lab, dir, 10, size).await?;
        let mut empty = None;
        if is_crowded {
            empty = Some(start_cluster(&mut lab, dir, 20, 1).await?);
        }

        let mut add_host = |name, addr: Ipv4Addr| {
            let host = lab.add_host(name, &[IpNet::new_assert(addr.into(), 24)]);
            host.map_err(DemoError::from)
        };
        let listener = add_host("server", SERVER)?.run(|| TcpListener::bind((SERVER, PORT)));
        let listener = listener.flatten().context("listen on the server")?;
        thread::spawn(move || listener.incoming().for_each(drop));

        let host = add_host("reference", Ipv4Addr::new(192, 168, 99, 30))?;
        let forwarding = host.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"));
        forwarding.flatten().context("enable forwarding")?;
        NFT.run(host.netns(), &[MASQUERADE])?;

        Ok(Self {
            ours,
            empty,
            bridge: Bridge {
                host: host.clone(),
                program: reference.join("bridge"),
                data_dir: dir.join("host-local"),
            },
            ip: Ip(host),
            has_guests: shape == Shape::Tap,
            dir: dir.to_owned(),
            next_number: AtomicU32::new(1),
            _lab: lab,
        })
    }

    /// Attaches the workloads beside which jobs are measured, on our host and on that of the baselines.
    fn add_others(&self, networks: u16, workloads_in_each: u16) -> Result<Vec<Job>, BenchError> {
        let mut others = Vec::new();
        for side in [&self.ours as &dyn Side, &self.bridge] {
            for _ in 0..networks {
                let network = self.number();
                side.create_network(network)?;
                for _ in 0..workloads_in_each {
                    let job = self.create_job(network, false)?;
                    side.attach(&job)?;
                    others.push(job);
                }
            }
        }

        thread::sleep(LONG_PAUSE);
        Ok(others)
    }

    fn measure_round(
        &self,
        args: &AttachArgs,
        shape: Shape,
        round: u32,
        results: &mut Results,
    ) -> Result<(), BenchError> {
        let mut sides: Vec<(&str, &dyn Side)> = vec![
            ("ours", &self.ours),
            ("bridge", &self.bridge),
            ("ip", &self.ip),
        ];
        if let Some(empty) = &self.empty {
            sides.push(("alone", empty));
        }

        // No side always inherits the kernel's deferred work from the same other one.
        if round.is_multiple_of(2) {
            sides.reverse();
        }

        let (runs, jobs_at_once) = if shape == Shape::Burst {
            (1, args.at_once)
        } else {
            (args.calls, 1)
        };
        let mut costs = Vec::new();
        for _ in 0..runs {
            for (name, side) in &sides {
                let has_guests = self.has_guests && *name == "ours";
                let jobs = (0..jobs_at_once).map(|_| self.create_job(self.number(), has_guests));
                let jobs: Vec<Job> = jobs.collect::<Result<_, _>>()?;
                costs.push((*name, run_jobs(*side, &jobs)?));
            }
        }

        let cpu: fn(&Cost) -> f64 = |cost| cost.cpu;
        for (metric, value) in [("cpu", cpu), ("first_packet", |cost| cost.first_packet)] {
            let median_of = |side| {
                let of_side = costs.iter().filter(|(name, _)| *name == side);
                median(of_side.map(|(_, cost)| value(cost)).collect())
            };

            let row = format!("job/{}/{metric}", shape.name());
            results.record(&row, "ms", median_of("ours"));
            for (other, _) in sides.iter().filter(|(name, _)| *name != "ours") {
                let ratio = median_of("ours") / median_of(other);
                results.record(&format!("{row}/vs_{other}"), RATIO, ratio);
            }
        }
        Ok(())
    }

    fn create_job(&self, network: u32, has_guest: bool) -> Result<Job, BenchError> {
        let container = Container::create(&self.dir, format!("w{}", self.number()))?;
        let host = self.ours.job_host().host.netns();
        let guest = has_guest.then(|| Guest::start(host, &container.name));
        Ok(Job {
            network,
            guest: guest.transpose().map_err(DemoError::from)?,
            container,
        })
    }

    fn number(&self) -> u32 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}

/// Starts a manager, and workers at the following addresses.
async fn start_cluster(
    lab: &mut Lab,
    dir: &Path,
    first: u8,
    size: u8,
) -> Result<Embedded, BenchError> {
    let mut nodes = Vec::new();
    for number in first..first + size {
        let addr = [192, 168, 99, number].into();
        let node =
            SubprocessNode::boot(lab, dir, &format!("node{number}"), addr, Isolation::Network);
        let mut node = ManagerHost::from(node.context("add a host")?);
        start_program(&mut node)?;

        let order = match nodes.first() {
            Some(manager) => Order::Join(ask(manager, Order::Ticket(Role::Worker)).await?),
            None => Order::Init,
        };
        ask::<()>(&node, order).await?;
        nodes.push(node);
    }

    let server = format!("{SERVER}/32:{PORT}").parse().expect("a valid list");
    Ok(Embedded {
        nodes,
        policy: AccessPolicy::default().allow_to(server),
        runtime: Handle::current(),
    })
}

/// Starts all jobs at the same time, and ends them at the same time once all are connected.
fn run_jobs(side: &dyn Side, jobs: &[Job]) -> Result<Cost, BenchError> {
    let cpu_before = side.cpu_time();
    let begin = clock::now();

    let times = for_all(jobs, |job| {
        side.create_network(job.network)?;
        side.attach(job)?;

        let server = SocketAddr::from((SERVER, PORT));
        let connected = job
            .netns()
            .run(|| TcpStream::connect_timeout(&server, TIMEOUT));
        connected.flatten().context("connect a job to the server")?;
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    })?;
    for_all(jobs, |job| side.clean_up(job))?;

    // A node finishes a removal after it has answered.
    thread::sleep(if jobs.len() > 1 {
        LONG_PAUSE
    } else {
        SETTLE_TIME
    });
    let cpu = side.cpu_time().saturating_sub(cpu_before);
    Ok(Cost {
        cpu: cpu.as_secs_f64() * 1e3 / jobs.len() as f64,
        first_packet: median(times),
    })
}

fn for_all<T: Send>(
    jobs: &[Job],
    step: impl Fn(&Job) -> Result<T, BenchError> + Sync,
) -> Result<Vec<T>, BenchError> {
    thread::scope(|scope| {
        let threads: Vec<_> = jobs.iter().map(|job| scope.spawn(|| step(job))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

const SERVER: Ipv4Addr = Ipv4Addr::new(192, 168, 99, 40);
const PORT: u16 = 80;
const TIMEOUT: Duration = Duration::from_secs(20);
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// The baselines' only rule.
const MASQUERADE: &str = "add table ip nat; \
    add chain ip nat out { type nat hook postrouting priority 100; }; \
    add rule ip nat out oifname eth1 masquerade";
