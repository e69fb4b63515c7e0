//! Counts connections in the kernel, by client, server and port.
//!
//! The rules populate these sets dynamically, and the kernel expires idle elements. The client's port
//! is not part of the key, so nothing is stored per connection.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use overlay_linux::nft::{
    ElementData, Expression, Field, Nft, NftError, Rule, Ruleset, Set, Statement, Table, TableKey,
    Type, Value,
};

use crate::{PortKey, Protocol, model::ip_fields::IpFields};

/// The route by which a connection reached the rule that counts it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Path {
    /// To a workload, through an overlay network.
    Overlay,
    /// Like `Overlay`, but from an address that no known endpoint had at the time.
    UnknownSender,
    /// From a workload to the gateway bridge.
    Outgoing,
    /// From a workload to a published port that has a policy.
    WorkloadToPort,
    /// From an outside client to a published port.
    Published,
    /// From a workload into an overlay network, to an address that belongs to no endpoint.
    RoutedDestination,
    /// From a workload into an overlay network, with a source that is not its own. That source is
    /// counted as the server.
    RoutedSource,
}

/// What happened to a packet.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Outcome {
    /// The packet opened a connection.
    Opened,
    Denied,
    /// The packet opened a connection only because the policy is in audit mode.
    Audited,
    /// The packet would have been denied, but belongs to an open connection, which may predate the
    /// policy.
    StillAudited,
}

/// The key of a counter.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Observation {
    pub(crate) path: Path,
    pub(crate) outcome: Outcome,
    pub(crate) client: IpAddr,
    pub(crate) server: IpAddr,
    pub(crate) protocol: u8,
    /// The port, or what conntrack has in its place, such as an ICMP type.
    selector: u16,
}

/// What a rule counts.
pub(super) struct Counter {
    pub(super) ip: IpFields,
    /// Whether its packets have a conntrack entry.
    pub(super) is_tracked: bool,
    /// Whether it sees only packets of connections that are open already.
    pub(super) is_for_later_packets: bool,
}

impl Counter {
    /// Also returns the position of the statement that counts. `None` unless this module has made the rule.
    pub(super) fn of(rule: &Rule) -> Option<(usize, Self)> {
        let position = rule.statements.len().checked_sub(1)?;
        let Statement::Tally {
            key: Expression::Concat(key),
            set,
        } = rule.statements.last()?
        else {
            return None;
        };

        let is_tracked = key.contains(&Field::CtProtocol.into());
        let counter = Self {
            ip: IpFields::BOTH
                .into_iter()
                .find(|ip| Path::ALL.iter().any(|path| ip.name(path.set()) == *set))?,
            is_tracked,
            is_for_later_packets: is_tracked
                && Path::ALL
                    .iter()
                    .any(|path| key.first() == Some(&event(*path, Outcome::StillAudited).into())),
        };
        Some((position, counter))
    }
}

impl Path {
    const ALL: [Self; 7] = [
        Self::Overlay,
        Self::UnknownSender,
        Self::Outgoing,
        Self::WorkloadToPort,
        Self::Published,
        Self::RoutedDestination,
        Self::RoutedSource,
    ];

    /// Published ports have a set of their own, so that a scan from the internet cannot crowd out the
    /// counters of workloads.
    const fn set(self) -> &'static str {
        match self {
            Self::Overlay | Self::UnknownSender | Self::RoutedDestination | Self::RoutedSource => {
                INCOMING
            }
            Self::Outgoing | Self::WorkloadToPort => OUTGOING,
            Self::Published => PUBLISHED,
        }
    }

    /// A port scan creates a counter with each packet, and we keep a copy of all counters.
    fn empty_set(self, ip: IpFields) -> Set {
        let size = if self.set() == INCOMING {
            MAX_COUNTERS_OF_WORKLOAD
        } else {
            MAX_COUNTERS_OF_HOST
        };
        Set::tally(key_type(ip), size, TIMEOUT)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Overlay => "client",
            Self::UnknownSender => "unknown-sender",
            Self::Outgoing => "destination",
            Self::WorkloadToPort => "workload-at-port",
            Self::Published => "outside-client",
            Self::RoutedDestination => "routed-destination",
            Self::RoutedSource => "routed-source",
        }
    }
}

impl Outcome {
    const ALL: [Self; 4] = [
        Self::Opened,
        Self::Denied,
        Self::Audited,
        Self::StillAudited,
    ];
}

impl Observation {
    /// `None` for protocols without ports.
    pub(crate) fn port(&self) -> Option<PortKey> {
        let protocol = Protocol::try_from(self.protocol).ok()?;
        Some(PortKey::new(protocol, self.selector))
    }

    fn decode(key: &[Value]) -> Option<Self> {
        use Value::{Ip, Number};
        let &[
            Number(event),
            Ip(client),
            Ip(server),
            Number(protocol),
            Number(port),
        ] = key
        else {
            return None;
        };

        let [_, _, path, outcome] = event.to_be_bytes();
        Some(Self {
            path: Path::ALL.into_iter().find(|known| *known as u8 == path)?,
            outcome: Outcome::ALL
                .into_iter()
                .find(|known| *known as u8 == outcome)?,
            client,
            server,
            protocol: u8::try_from(protocol).ok()?,
            selector: u16::try_from(port).ok()?,
        })
    }
}

/// The rules that count the `selected` packets. Adds the sets that they need.
pub(super) fn rules(table: &mut Table, selected: &Rule, path: Path, outcome: Outcome) -> Vec<Rule> {
    rules_with_key(table, selected, path, outcome, |ip| {
        let [client, server] = match path {
            Path::RoutedDestination => [ip.source, ip.destination],
            Path::RoutedSource => [ip.destination, ip.source],
            Path::Overlay
            | Path::UnknownSender
            | Path::Outgoing
            | Path::WorkloadToPort
            | Path::Published => [ip.client, ip.server],
        };
        [client, server, Field::CtProtocol, Field::CtDestinationPort].map(Expression::from)
    })
}

/// Like [`rules`], for packets without a conntrack entry. Either port may be the server's, so they are
/// counted under port 0.
pub(super) fn untracked_rules(
    table: &mut Table,
    selected: &Rule,
    path: Path,
    outcome: Outcome,
) -> Vec<Rule> {
    rules_with_key(table, selected, path, outcome, |ip| {
        [
            ip.source.into(),
            ip.destination.into(),
            Field::L4Protocol.into(),
            0_u32.into(),
        ]
    })
}

fn rules_with_key(
    table: &mut Table,
    selected: &Rule,
    path: Path,
    outcome: Outcome,
    key: impl Fn(IpFields) -> [Expression; 4],
) -> Vec<Rule> {
    let rules = IpFields::BOTH.map(|ip| {
        let set = ip.name(path.set());
        table.set(set.clone(), path.empty_set(ip));

        let [client, server, protocol, port] = key(ip);
        let key = Expression::concat([event(path, outcome).into(), client, server, protocol, port]);
        selected.clone().then(Statement::Tally { key, set })
    });
    rules.to_vec()
}

/// Reads the counters of the host's namespace, or of a workload's.
pub(crate) fn read(nft: &mut Nft, is_host: bool) -> Result<BTreeMap<Observation, u64>, NftError> {
    let sets: &[&str] = if is_host {
        &[OUTGOING, PUBLISHED]
    } else {
        &[INCOMING]
    };

    read_sets(nft, sets, &IpFields::BOTH)
}

/// Reads only the host's counters for connections from workloads. Listing even an empty set takes the kernel a
/// walk through all its buckets.
pub(crate) fn read_outgoing(
    nft: &mut Nft,
    versions: &[IpFields],
) -> Result<BTreeMap<Observation, u64>, NftError> {
    read_sets(nft, &[OUTGOING], versions)
}

fn read_sets(
    nft: &mut Nft,
    sets: &[&str],
    versions: &[IpFields],
) -> Result<BTreeMap<Observation, u64>, NftError> {
    let mut counters = BTreeMap::new();
    for set in sets {
        for &ip in versions {
            let found = nft.packets_by_key(&TableKey::inet(TABLE), &ip.name(set), &key_type(ip))?;
            for (key, count) in found {
                counters.extend(Observation::decode(&key).map(|key| (key, count)));
            }
        }
    }
    Ok(counters)
}

/// Deletes counters. The host's tables are protected, so `nft` must be the socket that created them.
pub(crate) fn delete(nft: &mut Nft, counters: &[Observation]) -> Result<(), NftError> {
    let mut present = Ruleset::default();
    let table = present.table(TableKey::inet(TABLE));

    for seen in counters {
        let key = Value::concat([
            event(seen.path, seen.outcome).into(),
            seen.client.into(),
            seen.server.into(),
            seen.protocol.into(),
            seen.selector.into(),
        ]);

        let ip = IpFields::of(seen.client);
        let set = table
            .sets
            .entry(ip.name(seen.path.set()))
            .or_insert_with(|| seen.path.empty_set(ip));
        set.elements.insert(key, ElementData::Nothing);
    }

    // Updating from a ruleset that lists only these elements to an empty one deletes exactly them.
    nft.update(&present, &Ruleset::default()).map(drop)
}

/// The first component of a key, which lets several kinds of counters share one set.
const fn event(path: Path, outcome: Outcome) -> u32 {
    u32::from_be_bytes([0, 0, path as u8, outcome as u8])
}

const fn key_type(ip: IpFields) -> [Type; 5] {
    [
        Type::Mark,
        ip.address_type,
        ip.address_type,
        Type::Protocol,
        Type::Port,
    ]
}

/// How long a counter stays after its last packet.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// The size of each set.
const MAX_COUNTERS_OF_WORKLOAD: u32 = 4096;
const MAX_COUNTERS_OF_HOST: u32 = 65_535;

/// The name of the tables, in the host's namespace and in those of workloads.
pub(super) const TABLE: &str = "swarm-access";
const INCOMING: &str = "incoming";
const OUTGOING: &str = "outgoing";
const PUBLISHED: &str = "published";
