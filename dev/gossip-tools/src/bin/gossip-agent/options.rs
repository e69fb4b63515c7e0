//! The arguments. They are parsed without clap, whose code would count as the agent's memory in the
//! benchmark.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_gossip::{Config, Key, NodeName, Profile, serf};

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
    pub(crate) bind: SocketAddr,
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) join: Vec<SocketAddr>,
    name: NodeName,
    keys: Vec<Key>,
    label: String,
    compress: bool,
    profile: Profile,
    has_extensions: bool,
    speaks_serf: bool,
    tags: serf::Tags,
}

impl Options {
    /// Parses the arguments; `None`: print the help.
    pub(crate) fn parse(
        mut args: impl Iterator<Item = String>,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        let mut options = Self {
            bind: SocketAddr::from(([127, 0, 0, 1], 7946)),
            advertise: None,
            join: Vec::new(),
            name: NodeName::new(format!("agent-{}", std::process::id()))?,
            keys: Vec::new(),
            label: String::new(),
            compress: false,
            profile: Profile::Lan,
            has_extensions: true,
            speaks_serf: false,
            tags: serf::Tags::new(),
        };

        while let Some(option) = args.next() {
            match option.as_str() {
                "-h" | "--help" => return Ok(None),
                "--serf" => options.speaks_serf = true,
                "--compress" => options.compress = true,
                "--compat" => options.has_extensions = false,
                _ => {
                    let Some(value) = args.next() else {
                        return Err(format!("{option} needs a value, or is no option").into());
                    };
                    options
                        .set(&option, &value)
                        .map_err(|error| format!("{option} {value}: {error}"))?;
                }
            }
        }

        Ok(Some(options))
    }

    pub(crate) fn config(&self) -> Config {
        let mut config = Config::new(self.name.clone(), self.profile);
        config.keys = self.keys.clone();
        config.label = self.label.clone();
        config.compress = self.compress;
        if let Some(advertise) = self.advertise {
            config.advertise = advertise;
        }
        if self.speaks_serf {
            config.metadata = self.tags.to_metadata();
        }

        if self.has_extensions {
            config
        } else {
            config.without_extensions()
        }
    }

    /// `None`: the agent does not speak serf.
    pub(crate) fn serf(&self) -> Option<serf::Options> {
        if !self.speaks_serf {
            return None;
        }

        let mut options = serf::Options::default();

        // The serf agent delays user events to merge equal ones. This one does it only for
        // comparisons.
        if !self.has_extensions {
            options.quiescent_period = Duration::from_secs(1);
            options.coalesce_period = Duration::from_secs(3);
        }

        Some(options)
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), Box<dyn Error>> {
        match option {
            "--bind" => self.bind = parse_addr(value)?,
            "--advertise" => self.advertise = Some(parse_addr(value)?),
            "--join" => self.join.push(parse_addr(value)?),
            "--name" => self.name = NodeName::new(value)?,
            "--key" => self.keys.push(Key::from_base64(value)?),
            "--label" => self.label = value.to_owned(),
            "--profile" => self.profile = parse_profile(value)?,
            "--tag" => {
                let (key, value) = value.split_once('=').ok_or("not KEY=VALUE")?;
                self.tags.insert(key, value)?;
                self.speaks_serf = true;
            }
            _ => return Err(format!("no option {option}").into()),
        }
        Ok(())
    }
}

fn parse_addr(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "not IP:PORT")
}

fn parse_profile(text: &str) -> Result<Profile, &'static str> {
    match text {
        "lan" => Ok(Profile::Lan),
        "local" => Ok(Profile::Local),
        "wan" => Ok(Profile::Wan),
        "fast" => Ok(Profile::Fast),
        _ => Err("not lan, local, wan or fast"),
    }
}
