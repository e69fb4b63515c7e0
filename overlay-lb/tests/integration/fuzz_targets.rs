//! The functions of the fuzz targets. The package in `fuzz/` includes this file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_lb::swarm::dns::{Answer, Query, ResponseCode, answer, without_cookie};
use overlay_lb::swarm::{Endpoint, NamedPort, Phase, View};
use overlay_lb::{Backend, Balancer, Config, Flow, Health, Outcome, Policy, Protocol, Verdict};

/// Answers the data as a DNS packet.
pub fn query(data: &[u8]) {
    let forwarded = without_cookie(data);
    assert_eq!(Query::parse(&forwarded).is_ok(), Query::parse(data).is_ok());

    let query = match Query::parse(data) {
        Ok(query) => query,
        Err(error) => {
            assert!(error.reply().is_none_or(|reply| reply[..2] == data[..2]));
            return;
        }
    };
    let view = view();
    let answer = answer(
        &[&view],
        query
            .question()
            .with_rotation(data.len() as u64)
            .with_stack("shop"),
    );
    let max_len = query.max_udp_len();
    let reply = query.reply(&answer, max_len);
    assert!(reply.len() <= usize::from(max_len), "{} bytes", reply.len());
    let code = query.code_in(&reply).expect("it answers the query");
    assert_eq!(code == ResponseCode::NxDomain, answer == Answer::NxDomain);
    assert_eq!(
        query.code_in(&query.empty_reply(ResponseCode::ServFail)),
        Some(ResponseCode::ServFail)
    );

    // An upstream server can respond with anything, so try each suffix of the input as a response.
    for start in 0..data.len().min(64) {
        let _ = query.code_in(&data[start..]);
    }
}

/// Executes the data as commands of four bytes. Each flow must stay with its backend while this one
/// is there and healthy, until the flow expires.
pub fn balancer(data: &[u8]) {
    let mut config = Config::default();
    config.max_flows = 300;
    config.slots = 64;
    let idle_timeout = config.connection_timeout;
    let mut balancer: Balancer<u8, u8> = Balancer::new(config, 7);
    let mut now = Duration::ZERO;
    // The backend of each flow, and the time of its last packet.
    let mut flows: BTreeMap<(u8, u16), (u8, Duration)> = BTreeMap::new();
    for [command, service, id, value] in data.as_chunks().0 {
        let (service, id) = (service % 3, id % 8);
        let flow = |client: u16| {
            Flow::tcp(
                ([198, 51, 100, 1], client).into(),
                ([192, 0, 2, service], 80).into(),
            )
        };
        let address = SocketAddr::new(IpAddr::from([10, 0, service, id]), 80);
        let backend = Backend::new(address).with_weight((value % 4).into());
        match command % 8 {
            0 => {
                let policies = [
                    Policy::Maglev,
                    Policy::RoundRobin,
                    Policy::LeastConnections,
                    Policy::ClientAffinity {
                        timeout: Duration::from_secs((*value).into()),
                    },
                ];
                balancer
                    .set_service(service, &[], policies[usize::from(id % 4)])
                    .expect("there are no frontends");
            }
            1 => drop(balancer.set_backend(&service, id, backend)),
            2 => drop(balancer.set_backend(&service, id, backend.draining())),
            3 => {
                balancer.remove_backend(&service, &id);
                flows.retain(|(of, _), (known, _)| (*of, *known) != (service, id));
            }
            4 => {
                balancer.report(
                    now,
                    &service,
                    &id,
                    if value % 4 == 0 {
                        Outcome::Succeeded
                    } else {
                        Outcome::Failed
                    },
                );
                flows.retain(|(of, _), _| *of != service); // it may have failed
            }
            5 => {
                now += Duration::from_secs((*value).into());
                balancer.handle_timeout(now);
                flows.retain(|_, (_, last_packet)| now - *last_packet < idle_timeout);
            }
            _ => {
                let client = u16::from_be_bytes([id % 2, *value]);
                let verdict = balancer.pick(now, &service, flow(client));

                // A failed backend is only used until the service has a working one again.
                if let Some((known, _)) = flows.get(&(service, client))
                    && balancer.health(&service, known) != Some(Health::Failed)
                {
                    assert!(verdict == Verdict::Forward(*known) || balancer.stats().evicted > 0);
                }
                match verdict {
                    Verdict::Forward(id) => {
                        assert!(balancer.backend(&service, &id).is_some());
                        flows.insert((service, client), (id, now));
                    }
                    Verdict::Reset | Verdict::NoBackend => drop(flows.remove(&(service, client))),
                }
            }
        }
        assert!(balancer.stats().flows <= 300);
    }
}

/// Has a name of every kind, and more tasks than fit into a short answer.
fn view() -> View {
    let tasks = (0..80).map(|index| {
        let mut task = Endpoint::new(index.to_string(), "node-1", Phase::Ready);
        task.service_id = "1".into();
        task.service_name = "web".into();
        task.stack = (index % 2 == 0).then(|| "shop".into());
        task.container_name = format!("web.{index}.x");
        task.addresses = vec![
            [10, 0, 1, index].into(),
            [0xfd, 0, 0, 0, 0, 0, 0, index.into()].into(),
        ];
        task.aliases = vec!["www".into()];
        task.named_ports = vec![NamedPort::new("http", Protocol::Tcp, 80)];
        task
    });
    View::new(tasks).named("front")
}
