//! Commands from standard input.

use std::error::Error;

use overlay_gossip::tokio::Agent;
use overlay_gossip::{NetworkId, Phase};

use crate::report::{print_members, print_records};

pub(crate) async fn run(agent: &Agent, line: &str) -> Result<(), Box<dyn Error>> {
    let (command, args) = split_word(line.trim());
    let (first, rest) = split_word(args);

    match (command, first, rest) {
        ("", _, _) => {}
        ("members", "", _) => print_members(&agent.members()),
        ("event", name, text) if !name.is_empty() => {
            agent
                .send_event(name, text.to_owned().into(), false)
                .await?;
        }
        ("join", peer, _) if !peer.is_empty() => {
            for peer in args.split_whitespace() {
                let addr = peer.parse().map_err(|_| format!("{peer} is not IP:PORT"))?;
                agent.join(vec![addr]);
            }
        }
        ("join-network", network, "") => agent.join_network(NetworkId::new(network)?),
        ("leave-network", network, "") => agent.leave_network(NetworkId::new(network)?),
        ("publish", path, record) if !record.is_empty() => {
            let (key, value) = split_word(record);
            publish(agent, path, key, Phase::Ready, value).await?;
        }
        ("withdraw", path, key) if !key.is_empty() => {
            publish(agent, path, key, Phase::Gone, "").await?;
        }
        ("records", path, "") if !path.is_empty() => {
            let (network, table) = parse_table(path)?;
            print_records(&network, table, &agent.records(&network, table));
        }
        _ => return Err(USAGE.into()),
    }

    Ok(())
}

async fn publish(
    agent: &Agent,
    path: &str,
    key: &str,
    phase: Phase,
    value: &str,
) -> Result<(), Box<dyn Error>> {
    let (network, table) = parse_table(path)?;
    agent
        .publish(network, table, key, phase, value.to_owned().into())
        .await?;
    Ok(())
}

/// Parses `NETWORK` or `NETWORK/TABLE`.
fn parse_table(path: &str) -> Result<(NetworkId, &str), Box<dyn Error>> {
    let (network, table) = path.split_once('/').unwrap_or((path, "endpoints"));
    Ok((NetworkId::new(network)?, table))
}

fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

const USAGE: &str = "commands are: members, join, event, join-network, leave-network, publish, \
                     withdraw, records, leave (see --help)";
