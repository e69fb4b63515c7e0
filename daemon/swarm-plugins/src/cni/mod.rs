//! The Container Network Interface, [versions 0.4.0 to 1.1.0](https://www.cni.dev/docs/spec/).

mod args;
mod config;
mod pause_container;
mod result;
mod variables;

use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};
use swarm_client::out;
use swarm_node::unstable::{LinkName, NetNs, link_index};

pub(crate) use self::config::CAPABILITIES;

use self::args::Args;
use self::config::{Config, Target};
use self::variables::{Command, Container};
use crate::daemon::{BOOT_TIME, Daemon, RESTART_TIME};
use crate::error::{PluginError, truncated};
use crate::input::{decode, read_input};
use crate::request::{AttachRequest, Device, Key};

/// Handles the request passed in the environment and on standard input.
pub(crate) fn main() -> ExitCode {
    let command = match Command::from_env() {
        Ok(command) => command,
        Err(error) => {
            out::stderr_line(ABOUT);
            return fail(NEWEST, code(&error), &error);
        }
    };

    let input = read_input();

    // Even an error response needs a version. Echo the caller's if there is one.
    let version = match &input {
        Ok(input) if !version_of(input).is_empty() => version_of(input),
        Ok(_) | Err(_) => NEWEST,
    };
    let version = truncated(version);

    // VERSION must work even if the input is missing or invalid.
    if command == Command::Version {
        out::line(json!({"cniVersion": version, "supportedVersions": VERSIONS}));
        return ExitCode::SUCCESS;
    }

    match input.and_then(|input| run(command, &input)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if command == Command::Status => fail(&version, status_code(&error), &error),
        Err(error) => fail(&version, code(&error), &error),
    }
}

fn run(command: Command, input: &Value) -> Result<(), PluginError> {
    check_version(command, version_of(input))?;

    // Validate only the target here, so that DEL and GC still work after an ADD with bad options.
    let target = Target::new(input)?;
    let daemon = Daemon::new(target.socket.as_deref())?;
    match command {
        Command::Add => add(&daemon, &target, input).map(out::line),
        Command::Del => daemon.detach(&target.key(&Container::from_env()?)),
        Command::Check => check(&daemon, &target, input),
        Command::Status => {
            Config::new(input)?;
            daemon.network(target.network()).map(drop)
        }
        Command::Gc => collect_garbage(&daemon, &target, input),
        Command::Version => Ok(()),
    }
}

/// The version decides how the rest is parsed, so it is read on its own.
fn version_of(input: &Value) -> &str {
    input
        .get("cniVersion")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn check_version(command: Command, version: &str) -> Result<(), PluginError> {
    let is_new_command = matches!(command, Command::Status | Command::Gc);
    let (supported, needed_by) = if is_new_command {
        (&[NEWEST][..], " for STATUS and GC")
    } else {
        (&VERSIONS[..], "")
    };
    if supported.contains(&version) {
        return Ok(());
    }

    Err(PluginError::Version {
        version: truncated(version),
        needed_by: needed_by.to_owned(),
        supported: supported.join(" or "),
    })
}

fn add(daemon: &Daemon, target: &Target, input: &Value) -> Result<Value, PluginError> {
    let container = Container::from_env()?;
    let namespace = variables::namespace()?;
    let config = Config::new(input)?;
    let args = Args::parse(&variables::args()?)?;
    let previous = result::previous(input)?.unwrap_or_default();

    let mut aliases = config.aliases(&target.name);
    aliases.extend(args.aliases());
    let request = AttachRequest {
        key: target.key(&container),
        name: args.name(&container.id),
        device: Device::Namespace(namespace.clone()),
        interface: container.interface,
        aliases,
        addresses: config.addresses(&args)?,
        mac: config.mac(&args),
        service: args.service().or_else(|| config.service()),
        host_ports: config.host_ports()?,
        runtime_holds_ports: args.runtime_holds_ports(),
        dns_servers: config.dns_servers()?,
    };

    check_exists(&namespace)?;

    // Nomad restores its allocations at boot, perhaps before the daemon runs, and gives up on one that fails.
    let patience = if args.is_of_nomad() {
        BOOT_TIME
    } else {
        RESTART_TIME
    };
    let attachment = daemon.attach(request, patience)?;
    if args.is_of_nomad() {
        pause_container::disable_restarts(&container.id, &namespace);
    }

    let version = version_of(input);
    Ok(previous.extended(version, &attachment, &namespace, &config.resolver()))
}

fn check(daemon: &Daemon, target: &Target, input: &Value) -> Result<(), PluginError> {
    let container = Container::from_env()?;
    let namespace = variables::namespace()?;
    let previous = result::previous(input)?.ok_or(PluginError::Missing { key: "prevResult" })?;
    check_exists(&namespace)?;

    match daemon.check(&target.key(&container)) {
        Ok(attachment) => previous.compare(&attachment),
        // Nomad asks only once after a reboot, when the daemon may not be running yet.
        Err(error) if error.is_temporary() && lacks_interface(&namespace, &container.interface) => {
            let reason = format!("its namespace has no interface {}", container.interface);
            Err(PluginError::Broken { reason })
        }
        // A failed CHECK can make the runtime destroy the container. Its network keeps working
        // while the daemon is unavailable, so do not fail for that.
        Err(error) if error.is_temporary() => {
            out::stderr_line(format_args!("not checked: {error}"));
            Ok(())
        }
        Err(PluginError::Refused { message, .. }) => Err(PluginError::Broken { reason: message }),
        Err(error) => Err(error),
    }
}

/// `false` if we cannot tell.
fn lacks_interface(namespace: &str, interface: &str) -> bool {
    let Ok(name) = LinkName::new(interface) else {
        return false;
    };
    let index = NetNs::open(namespace).and_then(|netns| netns.run(|| link_index(&name))?);
    matches!(index, Ok(None))
}

fn check_exists(namespace: &str) -> Result<(), PluginError> {
    // If we cannot tell, leave the decision to the daemon.
    if Path::new(namespace).try_exists().unwrap_or(true) {
        return Ok(());
    }
    Err(PluginError::NoNamespace {
        path: truncated(namespace),
    })
}

/// Removes this configuration's attachments, except those that the runtime lists as valid.
fn collect_garbage(daemon: &Daemon, target: &Target, input: &Value) -> Result<(), PluginError> {
    // `cnitool gc` sends no list at all, which must not be mistaken for an empty one.
    let Some(list) = GC_KEYS.iter().find_map(|key| input.get(key)) else {
        return Ok(());
    };
    let containers: Option<Vec<Container>> = decode(list)?;
    let valid: Vec<String> = containers
        .iter()
        .flatten()
        .map(|container| target.key(container).owner)
        .collect();

    // Keep going after a failure, and report the first error at the end.
    let prefix = target.owner_prefix();
    let mut result = Ok(());
    for attachment in daemon.attachments()? {
        if attachment.owner.starts_with(&prefix) && !valid.contains(&attachment.owner) {
            result = result.and(daemon.detach(&Key {
                network: attachment.network,
                owner: attachment.owner,
            }));
        }
    }
    result
}

fn fail(version: &str, code: u32, error: &PluginError) -> ExitCode {
    out::line(json!({"cniVersion": version, "code": code, "msg": error.to_string()}));
    ExitCode::FAILURE
}

/// Maps an error to its CNI code. Codes below 100 are defined by the specification.
const fn code(error: &PluginError) -> u32 {
    match error {
        PluginError::Version { .. } => 1,
        PluginError::Unsupported { .. } => 2,
        PluginError::NoNamespace { .. } => 3,
        PluginError::Variable { .. } => 4,
        PluginError::Io(_) => 5,
        PluginError::TooLong { .. } | PluginError::Decode(_) => 6,
        PluginError::Invalid { .. }
        | PluginError::Missing { .. }
        | PluginError::NetworkDiffers { .. }
        | PluginError::Refused {
            status: 403 | 404, ..
        } => 7,
        PluginError::Unreachable { .. }
        | PluginError::NoAnswer { .. }
        | PluginError::Refused { status: 503, .. } => 11,
        PluginError::Refused { .. } => 100,
        PluginError::Broken { .. } => 101,
        PluginError::Rootless => 102,
    }
}

/// STATUS has its own codes for a plugin that cannot serve ADD.
const fn status_code(error: &PluginError) -> u32 {
    if matches!(
        error,
        PluginError::Unreachable { .. } | PluginError::NoAnswer { .. }
    ) {
        // Code 51 says that running containers are affected too, since the daemon serves their DNS.
        51
    } else if matches!(error, PluginError::Refused { .. } | PluginError::Rootless) {
        50
    } else {
        code(error)
    }
}

/// Runs the parsers of `ADD` and `CHECK`. The request has the additional key `env`, which stands in
/// for the environment variables.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(mut input: Value) -> Result<(), PluginError> {
    let env = input.get_mut("env").map(Value::take).unwrap_or_default();
    let variable = |name| env.get(name).and_then(Value::as_str).unwrap_or_default();
    let args = Args::parse(variable("CNI_ARGS"))?;
    let _ = (args.name(variable("CNI_CONTAINERID")), args.aliases());

    let version = version_of(&input);
    check_version(Command::Add, version)?;
    let target = Target::new(&input)?;
    let config = Config::new(&input)?;
    let _ = (config.aliases(&target.name), config.mac(&args));
    config.addresses(&args)?;
    config.host_ports()?;
    config.dns_servers()?;

    let attachment = decode(&json!({
        "Owner": "cni:front:web:eth0", "Network": "front", "Interface": "eth0", "Mtu": 1450,
        "Mac": "02:42:0a:00:01:02", "Addresses": ["10.0.1.2/24"], "SubnetGateways": ["10.0.1.1"],
        "DnsServer": "127.0.0.11",
    }))
    .expect("a valid attachment");
    let previous = result::previous(&input)?.unwrap_or_default();
    let _ = previous.compare(&attachment);
    previous.extended(version, &attachment, "/run/netns/web", &config.resolver());
    Ok(())
}

const NEWEST: &str = "1.1.0";
const VERSIONS: [&str; 3] = ["0.4.0", "1.0.0", NEWEST];

/// The first release of CNI 1.1.0 used the second spelling.
const GC_KEYS: [&str; 2] = ["cni.dev/valid-attachments", "cni.dev/attachments"];

const ABOUT: &str = "This is the CNI and netavark plugin of swarm-bin. Container runtimes start it; see `swarm-bin plugins --help`.";
