//! The kinds of faults, and how each is caused and ended.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use clap::ValueEnum as _;
use nix::sys::signal::Signal;
use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, TableKey, Verdict};
use serde_json::json;
use swarm_client::clock;
use swarm_demo::{DemoError, wait_until};
use tokio::time::sleep;

use super::machine::Machine;
use super::swarm::{
    RECOVERY_TIMEOUT, Role, Swarm, address, boot, get, running_tasks, wait_for_daemon,
};
use crate::error::BenchError;
use crate::json::{items, text};
use crate::managers::host::{api_error, init_swarm, join_swarm};

/// What happens to one machine, or to several.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum Fault {
    /// kill -9 of a daemon, which starts again after 0.5 to 2.5 s
    Kill,
    /// SIGSTOP of a daemon for 2 to 10 s
    Pause,
    /// A machine has no link for 0.5 to 2.5 s
    Disconnect,
    /// A machine sends, but receives nothing for 0.5 to 2.5 s
    ReceiveNothing,
    /// For 2 to 10 s, a node receives nothing from the leader, but from all others
    PartialPartition,
    /// The leader's disk is full for 0.5 to 2.5 s
    FullDisk,
    /// The leader's fsync does not return for 6 s
    HangingDisk,
    /// For 6 s, each fsync of all managers takes 1.5 s
    SlowDisks,
    /// A machine loses its power until its task runs elsewhere
    PowerCut,
    /// All managers lose their power at once
    PowerCutOfAll,
    /// Two managers lose their power, and start with each other's address
    SwappedAddresses,
    /// A copy of a machine runs beside the original for 3 s
    Clone,
    /// Two managers lose their power; the third forces a new cluster; they return and join again
    ForcedCluster,
}

/// One occurrence of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    pub(super) fault: Fault,
    /// How often this kind of fault was caused before. It selects the victim and the duration.
    pub(super) round: u32,
}

impl Trial {
    /// The machine that is affected, or the first one of several.
    pub(super) const fn victim(self) -> Role {
        use Fault::*;
        match (self.fault, self.round % 3) {
            (FullDisk | HangingDisk | SlowDisks | PowerCutOfAll | SwappedAddresses, _) => {
                Role::Leader
            }
            (ForcedCluster, _) | (PartialPartition, 0) | (_, 1) => Role::Follower,
            (_, 0) => Role::Leader,
            (_, _) => Role::Worker,
        }
    }

    /// The addresses at which the published port should keep answering.
    pub(super) fn entries(self, swarm: &mut Swarm) -> Vec<Ipv4Addr> {
        use Fault::*;
        let victim = swarm.victim(self.victim()).1.addr;
        let all = swarm.machines().map(|machine| machine.addr);

        match self.fault {
            Kill | Pause | FullDisk | HangingDisk | SlowDisks | Clone => all.collect(),
            Disconnect | ReceiveNothing | PowerCut => all.filter(|addr| *addr != victim).collect(),
            // The tunnel between the two machines is cut, too.
            PartialPartition => vec![swarm.witness().addr],
            PowerCutOfAll | SwappedAddresses | ForcedCluster => vec![swarm.worker.addr],
        }
    }

    /// The managers whose acknowledgements must hold. Former managers of a forced cluster cannot
    /// know at once that they have no authority.
    pub(super) fn writable(self, swarm: &Swarm) -> &[Machine] {
        if self.fault == Fault::ForcedCluster {
            swarm.managers.split_at(1).0
        } else {
            &swarm.managers
        }
    }

    /// Causes the fault, waits, and ends it. For a power cut, returns the time until the task of
    /// the victim ran elsewhere.
    pub(super) async fn run(self, swarm: &mut Swarm) -> Result<Option<Duration>, BenchError> {
        let short = Duration::from_millis(500) * (1 + self.round % 5);
        let long = short * 4;
        let [leader, ..] = &swarm.managers;
        let leader = leader.addr;
        let (lab, victim) = swarm.victim(self.victim());

        match self.fault {
            Fault::Kill => {
                victim.kill_daemon()?;
                sleep(short).await;
                victim.start_daemon()?;
            }
            Fault::Pause => {
                victim.signal_daemon(Signal::SIGSTOP)?;
                sleep(long).await;
                victim.signal_daemon(Signal::SIGCONT)?;
            }
            Fault::Disconnect => {
                lab.disconnect(&victim.name).map_err(DemoError::from)?;
                sleep(short).await;
                lab.reconnect(&victim.name).map_err(DemoError::from)?;
            }
            Fault::ReceiveNothing => drop_packets(victim, Rule::new(), short).await?,
            Fault::PartialPartition => {
                let from_leader = Rule::new().when(Field::IpSource, leader);
                drop_packets(victim, from_leader, long).await?;
            }
            Fault::FullDisk => {
                victim.fill_disk()?;
                sleep(short).await;
                victim.free_disk()?;
            }
            Fault::HangingDisk => delay_fsync(std::slice::from_mut(victim), HANGING_FSYNC).await?,
            Fault::SlowDisks => delay_fsync(&mut swarm.managers, SLOW_FSYNC).await?,
            Fault::PowerCut => return cut_power(swarm, self.victim()).await.map(Some),
            Fault::PowerCutOfAll => cut_power_of_all(swarm).await?,
            Fault::SwappedAddresses => swap_addresses(swarm).await?,
            Fault::Clone => {
                let mut clone = boot(lab, victim.clone_as("clone", address(50))?).await?;
                sleep(CLONE_TIME).await;
                clone.power_off(lab)?;
            }
            Fault::ForcedCluster => force_new_cluster(swarm).await?,
        }
        Ok(None)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}

/// For a while, drops the arriving packets that match the rule.
async fn drop_packets(machine: &Machine, rule: Rule, time: Duration) -> Result<(), BenchError> {
    let chain =
        Chain::base(BaseChain::filter(Hook::Prerouting, -500)).rule(rule.verdict(Verdict::Drop));
    let mut rules = Ruleset::default();
    rules.table(TableKey::ip("fault")).chain("drop", chain);

    let mut nft = Nft::open_in(machine.host()?.netns())?.with_owner("bench");
    nft.reconcile(&rules)?;
    sleep(time).await;
    nft.reconcile(&Ruleset::default())?;
    Ok(())
}

async fn delay_fsync(machines: &mut [Machine], delay: Duration) -> Result<(), BenchError> {
    for machine in &mut *machines {
        machine.delay_fsync(Some(delay))?;
    }
    sleep(DISK_FAULT_TIME).await;
    for machine in machines {
        machine.delay_fsync(None)?;
    }
    Ok(())
}

/// Returns the time until the victim's task ran elsewhere.
async fn cut_power(swarm: &mut Swarm, role: Role) -> Result<Duration, BenchError> {
    let api = swarm.witness().client();
    let list_tasks = async || running_tasks(&api).await;
    let (before, _) = wait_until("all tasks run", RECOVERY_TIMEOUT, list_tasks).await?;

    let (lab, victim) = swarm.victim(role);
    let cut = clock::now();
    victim.power_off(lab)?;
    wait_until("the task runs elsewhere", RECOVERY_TIMEOUT, async || {
        if list_tasks().await? == before {
            return Err("the tasks are unchanged".to_owned());
        }
        Ok(())
    })
    .await?;
    let moved = cut.elapsed();

    // Traffic that still went to the victim must show as failed requests.
    sleep(POWER_CUT_TIME.saturating_sub(moved)).await;
    victim.power_on(lab).await?;
    Ok(moved)
}

async fn cut_power_of_all(swarm: &mut Swarm) -> Result<(), BenchError> {
    // All stop before the first one is switched off, which takes some milliseconds.
    for manager in &swarm.managers {
        manager.signal_daemon(Signal::SIGSTOP)?;
    }
    for manager in &mut swarm.managers {
        manager.power_off(&mut swarm.lab)?;
    }
    for manager in &mut swarm.managers {
        manager.power_on(&mut swarm.lab).await?;
    }
    Ok(())
}

async fn swap_addresses(swarm: &mut Swarm) -> Result<(), BenchError> {
    let [leader, follower, _] = &mut swarm.managers;
    leader.power_off(&mut swarm.lab)?;
    follower.power_off(&mut swarm.lab)?;

    std::mem::swap(&mut leader.addr, &mut follower.addr);
    leader.power_on(&mut swarm.lab).await?;
    follower.power_on(&mut swarm.lab).await
}

/// The handbook's procedure for a lost quorum. The leader survives, since only it is sure to have
/// all acknowledged writes.
async fn force_new_cluster(swarm: &mut Swarm) -> Result<(), BenchError> {
    let [survivor, lost @ ..] = &mut swarm.managers;
    let api = survivor.client();
    for manager in &mut *lost {
        manager.power_off(&mut swarm.lab)?;
    }
    init_swarm(&api, true).await?;

    let nodes = api.get("/nodes").await.map_err(api_error("node ls"))?;
    for node in items(&nodes, "") {
        let name = text(node, "/Description/Hostname");
        if lost.iter().any(|manager| manager.name == name) {
            let path = format!("/nodes/{}?force=1", text(node, "/ID"));
            api.delete(&path).await.map_err(api_error("node rm"))?;
        }
    }

    // A worker that still has managers of the former cluster stays with them, so it has to follow before they return.
    let worker = swarm.worker.client();
    wait_until("the worker follows", RECOVERY_TIMEOUT, async || {
        let info = get(&worker, "/info").await?;
        match items(&info, "/Swarm/RemoteManagers").len() {
            1 => Ok(()),
            count => Err(format!("it knows {count} managers")),
        }
    })
    .await?;

    // Together, the two are still a quorum of the former cluster.
    for manager in &mut *lost {
        manager.power_on(&mut swarm.lab).await?;
        wait_for_daemon(manager).await?;
    }
    sleep(FORMER_MANAGERS_TIME).await;

    for manager in lost {
        // It may have noticed its removal, and left already.
        let _ = manager
            .client()
            .post("/swarm/leave?force=1", &json!({}))
            .await;
        join_swarm(&manager.client(), &api, survivor.addr.into(), "Manager").await?;
    }
    Ok(())
}

/// Longer than the fault lasts.
const HANGING_FSYNC: Duration = Duration::from_secs(100);
const SLOW_FSYNC: Duration = Duration::from_millis(1500);
/// Longer than a leader may take to hand over.
const DISK_FAULT_TIME: Duration = Duration::from_secs(6);
/// Longer than traffic may take to avoid a silent host.
const POWER_CUT_TIME: Duration = Duration::from_secs(3);
const CLONE_TIME: Duration = Duration::from_secs(3);
/// Long enough for an election among the former managers.
const FORMER_MANAGERS_TIME: Duration = Duration::from_secs(3);
