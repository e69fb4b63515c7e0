//! Finds the attachments whose devices are gone, and has them removed.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use swarm_io::blocking;
use swarm_state::worker::attachments::Wish;
use tokio::time::sleep;

use super::{AttachOptions, entry::Attached, owner::Attachments};

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    loop {
        attachments
            .changes
            .wait_until(|()| attachments.has_any())
            .await;
        sleep(SWEEP_INTERVAL).await;
        sweep(&attachments, |_| true).await;
    }
}

/// Removes those that have something that a new attachment asks for.
pub(super) async fn remove_predecessors(attachments: &Attachments, new: &AttachOptions) {
    sweep(attachments, |attached| overlaps(attached, new)).await;
}

/// Each candidate takes a system call.
async fn sweep(attachments: &Attachments, is_candidate: impl Fn(&Attached) -> bool) {
    // One that is being removed already counts too, because its successor has to wait until it is gone.
    let mut candidates: Vec<_> = attachments.with(|supervisor, _| {
        let candidates = supervisor
            .recorded()
            .filter(|attached| is_candidate(attached));
        candidates.cloned().collect()
    });
    if candidates.is_empty() {
        return;
    }

    // A host that shuts down may unmount a namespace while the workload in it is still finishing requests.
    let gone = blocking(move || {
        candidates.retain(|attached| {
            let entry = &attached.settings.entry;
            entry.device.is_gone() && !entry.state.get().is_evacuated
        });
        candidates
    })
    .await;

    join_all(gone.into_iter().map(|attached| async move {
        let attachment = &attached.request.name;
        tracing::info!(attachment, "removing an attachment whose device is gone");

        // The next round finds whatever this leaves.
        let owner = attached.request.owner.clone();
        let _ = attachments.wish(&owner, Wish::Discard(attached)).await;
    }))
    .await;
}

/// Whether an attachment has a name, device, address or port that `new` asks for.
fn overlaps(attached: &Attached, new: &AttachOptions) -> bool {
    let own = &attached.settings.options;
    let has_name =
        |name: &String| own.name.eq_ignore_ascii_case(name) || own.aliases.contains(name);
    let has_port = |port: u16| own.host_ports.iter().any(|own| own.host_port == port);

    has_name(&new.name)
        || new.aliases.iter().any(has_name)
        || own.owner_or_name() == new.owner_or_name()
        || own.device == new.device
        || new.mac.is_some_and(|mac| own.mac == Some(mac))
        || new
            .addresses
            .iter()
            .any(|addr| attached.request.addresses.contains(addr))
        || new.host_ports.iter().any(|port| has_port(port.host_port))
}

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
