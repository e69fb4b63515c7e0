//! The arguments.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_gossip::{Config, Key, NodeName, Profile, ProtocolVersions, serf};

pub(crate) const HELP: &str = "\
gossip-agent: a member of a memberlist or serf cluster; prints each event as a line of JSON

usage: gossip-agent --bind IP:PORT --name NAME [--join IP:PORT]... [options]

  --bind IP:PORT       address to listen on, UDP and TCP (default 127.0.0.1:7946; port 0: any free port)
  --advertise IP:PORT  address at which other members reach this one, if it is different
  --name NAME          name of the member, unique in the cluster (default agent-PID)
  --join IP:PORT       a member to join, retried until it replies; may be repeated
  --key BASE64         key of the cluster (16, 24 or 32 bytes, as from `serf keygen`); may be repeated: the first one
                       encrypts, all of them decrypt
  --label TEXT         label of the cluster (memberlist 0.3 and later)
  --serf               speak serf's protocol, too: intents, user events, tags
  --tag KEY=VALUE      a tag, as in `serf members`; may be repeated; implies --serf
  --compress           compress messages if they get shorter, as serf does
  --profile lan|local|wan   timers of memberlist's profile with this name (default lan)
  --profile fast       timers for a fast LAN: a silent host is declared dead after 2 to 3 s, with twice the traffic
  --compat             turn off all extensions of memberlist's protocol

commands on standard input, one per line:
  members              prints {\"event\":\"members\",\"members\":[{\"name\",\"addr\",\"state\",...}]}
  join IP:PORT ...     joins members
  event NAME TEXT      sends a user event to all members (--serf)
  publish NETWORK[/TABLE] KEY VALUE   writes a record and joins the network (default table: endpoints)
  withdraw NETWORK[/TABLE] KEY        removes it
  records NETWORK[/TABLE]             prints {\"event\":\"records\",...}: the records of all members in the network
  join-network NETWORK, leave-network NETWORK   starts or stops to receive the network's records
  leave                leaves the cluster and exits; SIGTERM and SIGINT do the same, the end of the input does not

events: {\"t_ms\":MILLISECONDS SINCE 1970,\"event\":KIND,\"name\":NAME,...}. KIND is member-join, member-update,
suspect, refuted, member-failed, member-leave, user, joined, join-failed, left, or another one.

example:
  gossip-agent --bind 127.0.0.1:7946 --name a --serf &
  gossip-agent --bind 127.0.0.2:7946 --name b --serf --join 127.0.0.1:7946
  serf agent -node=c -bind=127.0.0.3:7946 -rpc-addr=127.0.0.3:7373 -join=127.0.0.1:7946";

pub(crate) struct Options {
    pub(crate) config: Config,
    pub(crate) serf: Option<serf::Options>,
    pub(crate) bind: SocketAddr,
    pub(crate) advertise: SocketAddr,
    pub(crate) join: Vec<SocketAddr>,
}

/// Parses the arguments; `None`: print the help.
pub(crate) fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>, String> {
    let mut name = format!("agent-{}", std::process::id());
    let (mut bind, mut advertise) = (SocketAddr::from(([127, 0, 0, 1], 7946)), None);
    let (mut join, mut keys, mut label, mut compress) =
        (Vec::new(), Vec::new(), String::new(), false);
    let (mut speaks_serf, mut tags) = (false, serf::Tags::new());
    let (mut profile, mut has_extensions) = (Profile::Lan, true);
    while let Some(option) = args.next() {
        match option.as_str() {
            "-h" | "--help" => return Ok(None),
            "--serf" => speaks_serf = true,
            "--compress" => compress = true,
            "--compat" => has_extensions = false,
            _ => {
                let value = args
                    .next()
                    .ok_or_else(|| format!("{option} needs a value, or is no option"))?;
                let error = |reason: &dyn Display| format!("{option} {value}: {reason}");
                match option.as_str() {
                    "--bind" => bind = value.parse().map_err(|_| error(&"not IP:PORT"))?,
                    "--advertise" => {
                        advertise = Some(value.parse().map_err(|_| error(&"not IP:PORT"))?)
                    }
                    "--join" => join.push(value.parse().map_err(|_| error(&"not IP:PORT"))?),
                    "--name" => name.clone_from(&value),
                    "--key" => {
                        keys.push(Key::from_base64(&value).map_err(|reason| error(&reason))?)
                    }
                    "--label" => label.clone_from(&value),
                    "--profile" => {
                        profile = parse_profile(&value)
                            .ok_or_else(|| error(&"not lan, local, wan or fast"))?
                    }
                    "--tag" => {
                        speaks_serf = true;
                        let (key, value) = value
                            .split_once('=')
                            .ok_or_else(|| error(&"not KEY=VALUE"))?;
                        tags.insert(key, value).map_err(|reason| error(&reason))?;
                    }
                    _ => return Err(format!("no option {option}")),
                }
            }
        }
    }
    let name = NodeName::new(&name).map_err(|error| format!("--name {name}: {error}"))?;
    let config = Config::new(name, profile);
    let config = if has_extensions {
        config
    } else {
        config.without_extensions()
    };
    let versions = if speaks_serf {
        ProtocolVersions::SERF
    } else {
        ProtocolVersions::MEMBERLIST
    };
    let config = Config {
        keys,
        label,
        compress,
        versions,
        ..config
    };
    // The serf agent delays user events to merge equal ones. This one does it only for comparisons.
    let (quiescent_period, coalesce_period) = if has_extensions { (0, 0) } else { (1, 3) };
    let serf = speaks_serf.then(|| serf::Options {
        tags,
        quiescent_period: Duration::from_secs(quiescent_period),
        coalesce_period: Duration::from_secs(coalesce_period),
    });
    Ok(Some(Options {
        config,
        serf,
        bind,
        advertise: advertise.unwrap_or(bind),
        join,
    }))
}

fn parse_profile(text: &str) -> Option<Profile> {
    match text {
        "lan" => Some(Profile::Lan),
        "local" => Some(Profile::Local),
        "wan" => Some(Profile::Wan),
        "fast" => Some(Profile::Fast),
        _ => None,
    }
}
