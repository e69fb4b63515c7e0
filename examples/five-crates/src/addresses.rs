//! An address allocator that all nodes agree on: `overlay-ipam` as the state machine of `overlay-raft`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::UNIX_EPOCH;

use overlay_ipam::{AddressRequest, Command, Ipam, IpamError, Owner, Reply};
use overlay_raft::tokio::{Raft, Start, TcpListener, TcpTransport, start_with_store};
use overlay_raft::{ApplyError, Bytes, Config, MemberId, MemoryLog, RestoreError, StateMachine};

use crate::{NETWORK, Result};

/// One node's handle to the allocator.
pub(crate) struct Addresses(Raft<Replica>);

impl Addresses {
    /// Founds the cluster if this host is the founder, which is member 1, and otherwise joins it.
    pub(crate) async fn start(number: u8, host: IpAddr, founder: IpAddr) -> Result<Self> {
        let mut config = Config::new(MemberId::new(number.into())?);
        config.set_admit(|_, entry| restamp(entry));
        let how = if host == founder {
            Start::Bootstrap {
                context: context(host),
            }
        } else {
            Start::Join
        };

        let listener = TcpListener::bind((host, RAFT_PORT)).await?;
        let (raft, outgoing) =
            start_with_store(config, MemoryLog::default(), how, Replica::default())?;
        tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));

        if host != founder {
            raft.join(context(host), MemberId::new(1)?, context(founder))
                .await?;
        }
        Ok(Self(raft))
    }

    /// Gives the network a subnet from the default pool.
    pub(crate) async fn create_network(&self) -> Result<()> {
        let command = Command::CreateNetwork {
            network: NETWORK.into(),
            subnets: vec![],
        };
        self.propose(&command).await?;
        Ok(())
    }

    /// Returns the owner's address. Asking again yields the same one, so this is safe to retry.
    pub(crate) async fn lease(&self, owner: Owner) -> Result<Ipv4Addr> {
        let requests = vec![AddressRequest::new(NETWORK, owner)];
        if let Reply::Leases(leases) = self.propose(&Command::Acquire { requests }).await?
            && let Some(lease) = leases.first()
            && let IpAddr::V4(addr) = lease.addr
        {
            return Ok(addr);
        }
        Err("the network has no IPv4 subnet".into())
    }

    pub(crate) async fn shutdown(&self) {
        self.0.shutdown().await;
    }

    async fn propose(&self, command: &Command) -> Result<Reply> {
        let applied = self.0.propose(stamp(command)?).await?;
        let reply: Result<Reply, IpamError> = serde_json::from_slice(&applied.reply)?;
        Ok(reply?)
    }
}

/// The copy of the allocator that each node keeps.
#[derive(Default)]
struct Replica(Ipam);

impl StateMachine for Replica {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Vec<u8>, ApplyError> {
        let (at_ms, command) = serde_json::from_slice(entry)
            .map_err(|error| ApplyError::new(index, error.to_string()))?;

        // An `ApplyError` stops this member. A full network is no reason for that, so it goes into the reply.
        let reply = self.0.apply(at_ms, &command);
        serde_json::to_vec(&reply).map_err(|error| ApplyError::new(index, error.to_string()))
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = Ipam::restore(snapshot).map_err(|error| RestoreError::new(error.to_string()))?;
        Ok(())
    }
}

/// Encodes a log entry. It includes the time, because replicas that read their own clocks would diverge.
fn stamp(command: &Command) -> Result<Vec<u8>> {
    let at_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    Ok(serde_json::to_vec(&(at_ms, command))?)
}

/// Runs on the leader for each entry, so that all timestamps come from one clock.
fn restamp(entry: Bytes) -> Option<Bytes> {
    let (_, command): (u64, Command) = serde_json::from_slice(&entry).ok()?;
    stamp(&command).ok().map(Bytes::from)
}

/// Tells Raft's transport how to reach a member.
fn context(host: IpAddr) -> Vec<u8> {
    format!("{host}:{RAFT_PORT}").into_bytes()
}

const RAFT_PORT: u16 = 12377;
