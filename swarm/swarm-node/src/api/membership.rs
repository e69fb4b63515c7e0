//! Makes `init`, `join` and `leave` idempotent: a call succeeds if the node is already in the requested state
//! with matching options.

use std::net::IpAddr;

use swarm_state::RequestErrorKind;

use super::{Error, ErrorKind, LeaveOptions, Ticket};
use crate::{
    config::JoinRequest,
    model::Role,
    node::{ActiveNode, RawNode},
    security::token::CaDigest,
};

/// The addresses that were given to the builder.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Addresses {
    pub(super) advertise: Option<IpAddr>,
    pub(super) listen: Option<IpAddr>,
    pub(super) data_path: Option<IpAddr>,
    pub(super) manager_port: Option<u16>,
}

#[cfg(feature = "manager")]
impl Addresses {
    pub(super) fn to_init_request(self) -> crate::config::InitRequest {
        crate::config::InitRequest {
            listen_addr: text(self.listen),
            advertise_addr: text(self.advertise),
            data_path_addr: text(self.data_path),
            ..Default::default()
        }
    }
}

#[cfg(feature = "manager")]
pub(super) async fn init(
    node: &RawNode,
    addresses: Addresses,
    options: super::ClusterOptions,
) -> Result<(), Error> {
    // The request uses 0 for "the default", so an explicit 0 would be dropped silently.
    if options.data_path_port == Some(0) || options.subnet_prefix_len == Some(0) {
        let message = "the data path port and the subnets' prefix length must not be 0";
        return Err(Error::new(ErrorKind::InvalidArgument, message));
    }

    let request = crate::config::InitRequest {
        data_path_port: options.data_path_port.unwrap_or(0),
        default_pools: options.address_pools.clone(),
        subnet_size: options.subnet_prefix_len.unwrap_or(0),
        ..addresses.to_init_request()
    };
    let Err(error) = node.call("init", node.init_unless_removed(request)).await else {
        return Ok(());
    };

    // Try first and inspect the membership afterwards, because checking first would race with a concurrent `init`.
    if error.kind == RequestErrorKind::AlreadyInSwarm
        && let Some(active) = node.active()
    {
        check_addresses(&active, addresses)?;
        return check_cluster(node, &options);
    }

    Err(Error::from_entry(error))
}

pub(super) async fn join(
    node: &RawNode,
    addresses: Addresses,
    ticket: &Ticket,
) -> Result<(), Error> {
    let is_for_manager = matches!(ticket.issued_for, Some((Role::Manager, _)));
    if is_for_manager && !cfg!(feature = "manager") {
        let message = "the ticket is for a manager, but swarm-node was built without that feature";
        return Err(Error::new(ErrorKind::InvalidArgument, message));
    }

    let request = JoinRequest {
        listen_addr: text(addresses.listen),
        advertise_addr: text(addresses.advertise),
        data_path_addr: text(addresses.data_path),
        remote_addrs: ticket.managers.iter().map(ToString::to_string).collect(),
        token: ticket.token.to_string(),
        ..JoinRequest::default()
    };
    let Err(error) = node
        .call("join", node.join_replacing_pending(request.clone()))
        .await
    else {
        return Ok(());
    };

    // Joining the same cluster again succeeds, so that a program can call this on every start.
    if error.kind == RequestErrorKind::AlreadyInSwarm
        && let Some(active) = node.active()
        && is_in_cluster_of(&active, ticket)
    {
        check_addresses(&active, addresses)?;
        drop(active);
        let rejoined = node.rejoin(request, ticket.invitation());
        return node
            .call("rejoin", rejoined)
            .await
            .map_err(Error::from_entry);
    }

    Err(Error::from_entry(error))
}

pub(super) async fn leave(node: &RawNode, options: LeaveOptions) -> Result<(), Error> {
    match node.call("leave", node.leave(options.force)).await {
        Err(error) if error.kind == RequestErrorKind::NotInSwarm => Ok(()),
        result => result.map_err(Error::from_request),
    }
}

fn is_in_cluster_of(node: &ActiveNode, ticket: &Ticket) -> bool {
    if let Some((_, cluster)) = ticket.issued_for {
        return cluster == node.cluster_id;
    }

    // A bare token identifies the cluster only by its root certificate. That may have been rotated
    // since the node joined, so the address of a known manager is accepted too.
    let known = node.manager_addresses();
    ticket.token.digest() == CaDigest::of(node.credentials().identity.ca_pem())
        || ticket.managers.iter().any(|addr| known.contains(addr))
}

fn check_addresses(node: &ActiveNode, wanted: Addresses) -> Result<(), Error> {
    let current = node.addresses;
    check(
        "advertised address",
        wanted.advertise,
        current.control.advertised,
    )?;
    check(
        "data path address",
        wanted.data_path,
        current.data_path.advertised,
    )?;

    check("manager port", wanted.manager_port, current.listen.port())?;

    // 0.0.0.0 becomes :: on a node that advertises an IPv6 address.
    let listen = wanted.listen;
    if listen.is_some_and(|ip| ip.is_unspecified()) && current.listen.ip().is_unspecified() {
        return Ok(());
    }
    check("listen address", listen, current.listen.ip())
}

/// Checks the options against the existing cluster. A demoted node has no cluster state to compare them with,
/// so it accepts any options.
#[cfg(feature = "manager")]
fn check_cluster(node: &RawNode, wanted: &super::ClusterOptions) -> Result<(), Error> {
    let Ok(Some(cluster)) = node.read(|state| state.cluster().cloned()) else {
        return Ok(());
    };

    let pools = Some(&wanted.address_pools).filter(|pools| !pools.is_empty());
    check("address pools", pools, &cluster.default_pools)?;
    check(
        "prefix length",
        wanted.subnet_prefix_len,
        cluster.subnet_size,
    )?;
    check(
        "data path port",
        wanted.data_path_port,
        cluster.data_path_port,
    )
}

fn check<T: PartialEq + std::fmt::Debug>(
    what: &str,
    wanted: Option<T>,
    current: T,
) -> Result<(), Error> {
    match wanted {
        Some(wanted) if wanted != current => Err(Error::new(
            ErrorKind::AlreadyExists,
            format!(
                "this node is already in a cluster with the {what} {current:?}, not {wanted:?}; \
                 that cannot be changed in an existing cluster"
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

/// Formats an address for a request, where an empty string selects the default.
fn text(addr: Option<IpAddr>) -> String {
    addr.map(|addr| addr.to_string()).unwrap_or_default()
}
