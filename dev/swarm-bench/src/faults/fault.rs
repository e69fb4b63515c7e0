use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};

use nix::sys::signal::Signal;
use overlay_lab::Lab;
use overlay_linux::nft::{BaseChain, Chain, Hook, Nft, Rule, Ruleset, TableKey, Verdict};
use swarm_client::system_error::Context as _;
use swarm_demo::DemoError;

use crate::error::BenchError;
use crate::managers::host::ManagerHost;

/// What happens to the first manager, or to all of them.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum Fault {
    Kill,
    Pause,
    Disconnect,
    ReceiveNothing,
    FullDisk,
    PowerOff,
}

impl Fault {
    /// # Errors
    ///
    /// The kernel refused.
    pub(super) fn begin(
        self,
        lab: &mut Lab,
        managers: &mut [ManagerHost],
    ) -> Result<(), BenchError> {
        let Some(manager) = managers.first_mut() else {
            return Ok(());
        };
        match self {
            Self::Kill => manager.kill(),
            Self::Pause => manager.signal(Signal::SIGSTOP)?,
            Self::Disconnect => lab
                .disconnect(manager.host.name())
                .map_err(DemoError::from)?,
            Self::ReceiveNothing => {
                let mut rules = Ruleset::default();
                let hook = Hook::Ingress {
                    device: "eth1".to_owned(),
                };
                let chain = Chain::base(BaseChain::filter(hook, -500))
                    .rule(Rule::new().verdict(Verdict::Drop));
                rules
                    .table(TableKey::netdev("fault"))
                    .chain("receive-nothing", chain);
                set_rules(manager, &rules)?;
            }
            Self::FullDisk => fill(manager).context("fill a disk")?,
            Self::PowerOff => {
                for manager in managers {
                    manager.kill();
                }
            }
        }
        Ok(())
    }

    /// # Errors
    ///
    /// The kernel refused.
    pub(super) fn end(self, lab: &mut Lab, managers: &mut [ManagerHost]) -> Result<(), BenchError> {
        let Some(manager) = managers.first_mut() else {
            return Ok(());
        };
        match self {
            Self::Kill => manager.start_daemon()?,
            Self::Pause => manager.signal(Signal::SIGCONT)?,
            Self::Disconnect => lab
                .reconnect(manager.host.name())
                .map_err(DemoError::from)?,
            Self::ReceiveNothing => set_rules(manager, &Ruleset::default())?,
            Self::FullDisk => fs::remove_file(manager.dir.join(FILLER)).context("empty a disk")?,
            Self::PowerOff => managers
                .iter_mut()
                .try_for_each(ManagerHost::start_daemon)?,
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Disconnect => "disconnect",
            Self::ReceiveNothing => "receive_nothing",
            Self::FullDisk => "full_disk",
            Self::PowerOff => "power_off",
        })
    }
}

fn set_rules(manager: &ManagerHost, rules: &Ruleset) -> Result<(), BenchError> {
    Nft::open_in(manager.host.netns())?
        .with_owner("bench")
        .reconcile(rules)?;
    Ok(())
}

/// Writes a file until no space is left.
fn fill(manager: &ManagerHost) -> io::Result<()> {
    let mut filler = File::create(manager.dir.join(FILLER))?;
    for len in [1 << 20, 4096] {
        let block = vec![0; len];
        while filler.write_all(&block).is_ok() {}
    }
    Ok(())
}

const FILLER: &str = "filler";
