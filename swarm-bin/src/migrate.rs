//! `migrate`: the processes around [`swarm_client::migrate`].

use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use overlay_linux::link::{LinkName, Netlink};
use overlay_linux::mount;
use overlay_linux::userns::{self, Namespaces};
use swarm_client::connection_args::ConnectionArgs;
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::migrate::{ExportArgs, HelperArgs, ImportArgs, MigrateError};
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_node::Node;

use crate::error::CommandError;
use crate::interrupt::until_interrupted;

/// Moves a swarm from Docker to this daemon, or back
#[derive(Debug, clap::Subcommand)]
pub(crate) enum MigrateCommand {
    Export(ExportArgs),
    Import(ImportArgs),
    #[command(hide = true)]
    Helper(HelperArgs),
    /// Runs the daemon on which an export is rehearsed, until standard input is closed
    #[command(hide = true)]
    ScratchDaemon,
}

impl MigrateCommand {
    pub(crate) fn run(self, connection: &ConnectionArgs) -> Result<(), CommandError> {
        match self {
            Self::Export(args) => {
                let host = connection.daemon()?;
                let scratch = ScratchDaemon::start().context("start a daemon for the rehearsal")?;
                let Some(result) = until_interrupted(args.run(&host, &scratch.address()))? else {
                    until_interrupted(args.clean_up(&host))?.transpose()?;
                    return Err(MigrateError::Interrupted.into());
                };
                result?;
            }
            Self::Import(args) => {
                let result = until_interrupted(args.run(&connection.daemon()?))?;
                result.unwrap_or(Err(MigrateError::Interrupted))?;
            }
            Self::Helper(args) => args.run()?,
            Self::ScratchDaemon => {
                isolate().context("create namespaces")?;
                let served = until_interrupted(serve())?;
                served.transpose().context("run the daemon")?;
            }
        }
        Ok(())
    }
}

/// A real daemon that runs no tasks. It has its own network and a private tmpfs, so it cannot disturb
/// the host's swarm or leave anything behind.
struct ScratchDaemon(Child);

impl ScratchDaemon {
    fn start() -> io::Result<Self> {
        let process = Command::new(std::env::current_exe()?)
            .args(["migrate", "scratch-daemon"])
            .process_group(0) // Ctrl-C is for the parent
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut daemon = Self(process);

        let output = daemon.0.stdout.take().expect("it is piped");
        if BufReader::new(output).lines().next().is_none() {
            return Err(io::Error::other(
                "it has exited; it needs root or user namespaces",
            ));
        }
        Ok(daemon)
    }

    fn address(&self) -> DaemonAddress {
        DaemonAddress::Unix(format!("/proc/{}/root{SOCKET}", self.0.id()).into())
    }
}

impl Drop for ScratchDaemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn isolate() -> io::Result<()> {
    let namespaces = Namespaces::NETWORK | Namespaces::MOUNT;
    if userns::unshare(namespaces).is_err() {
        userns::enter_as_root().map_err(io::Error::other)?;
        userns::unshare(namespaces)?;
    }
    mount::make_private()?;
    mount::tmpfs(Path::new("/run"), MAX_STATE_BYTES)?;

    let loopback = LinkName::new("lo").map_err(io::Error::other)?;
    Netlink::open()?.set_up(&loopback).map_err(io::Error::other)
}

async fn serve() -> io::Result<()> {
    // The pipe also closes if the parent is killed.
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0)
    });

    let node = Node::builder("/run/scratch").start().await;
    let node = node.map_err(|error| io::Error::other(format!("{error:#}")))?;
    let listener = swarm_docker::listen(SOCKET)?;
    out::line("ready");
    swarm_docker::serve(node, listener, std::future::pending()).await
}

const SOCKET: &str = "/run/scratch.sock";
const MAX_STATE_BYTES: u64 = 4 << 30;
