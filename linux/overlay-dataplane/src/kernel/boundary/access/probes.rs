//! Keeps [announced probes](crate::ProbeFlows) out of the counters. Policies apply to them as to any connection.
//!
//! We add the exception to every counting rule of a finished table, so that none can lack it. While nothing is
//! announced, the table stays as it is.

use overlay_linux::nft::{
    ElementData, Expression, Field, Set, SetRef, Statement, Table, Type, Value,
};

use super::tally::Counter;
use crate::model::{ip_fields::IpFields, topology::LocalProbes};

pub(super) fn add_exceptions(table: &mut Table, probes: &[LocalProbes]) {
    for rule in table.chains.values_mut().flat_map(|chain| &mut chain.rules) {
        let Some((position, counter)) = Counter::of(rule) else {
            continue;
        };

        // A probe's connection can outlast the announcement, for example until the server closes it. A workload
        // gains nothing from that, because the first packet of each of its connections is counted.
        let name = if counter.is_for_later_packets {
            RECENT
        } else {
            RUNNING
        };
        let mut relevant = probes
            .iter()
            .filter(|probes| counter.ip.matches(probes.flows.server.ip()))
            .filter(|probes| counter.is_for_later_packets || !probes.have_ended)
            .peekable();
        if relevant.peek().is_none() {
            continue;
        }

        let name = counter.ip.name(name);
        table
            .sets
            .entry(name.clone())
            .or_insert_with(|| connections(counter.ip, relevant));
        let is_no_probe = Statement::In {
            left: key(&counter),
            set: SetRef::Named(name),
            negate: true,
        };
        rule.statements.insert(position, is_no_probe);
    }
}

fn key(counter: &Counter) -> Expression {
    let ip = counter.ip;
    Expression::concat(if counter.is_tracked {
        [
            ip.client,
            ip.server,
            Field::CtProtocol,
            Field::CtSourcePort,
            Field::CtDestinationPort,
        ]
    } else {
        [
            ip.source,
            ip.destination,
            Field::L4Protocol,
            Field::TransportSource,
            Field::TransportDestination,
        ]
    })
}

fn connections<'a>(ip: IpFields, all: impl Iterator<Item = &'a LocalProbes>) -> Set {
    let mut set = Set::keys([
        ip.address_type,
        ip.address_type,
        Type::Protocol,
        Type::Port,
        Type::Port,
    ]);
    for LocalProbes {
        flows,
        clients,
        servers,
        ..
    } in all
    {
        for &client in clients {
            for &server in servers {
                set.elements.extend(flows.client_ports.iter().map(|&port| {
                    let key = Value::concat([
                        client.into(),
                        server.into(),
                        flows.protocol.number().into(),
                        port.into(),
                        flows.server.port().into(),
                    ]);
                    (key, ElementData::Nothing)
                }));
            }
        }
    }
    set
}

const RUNNING: &str = "probes";
const RECENT: &str = "recent-probes";
