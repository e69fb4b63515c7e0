//! Runs the checks of [`health`](crate::health) in rounds, and keeps their results for
//! [`DataPlane::findings`](crate::DataPlane::findings).

use std::{panic::resume_unwind, sync::Arc};

use tokio::task::{JoinError, spawn_blocking};

use super::Shared;
use crate::{connections::ConnectionMap, health::host::HostChecks, pace::Pace};

/// Runs until the data plane stops.
pub(super) async fn run(shared: Arc<Shared>) {
    tokio::join!(
        check_host(&shared),
        check_tunnels(&shared),
        count_connections(&shared)
    );
}

async fn check_host(shared: &Shared) {
    let mut checks = HostChecks::new();
    let mut rounds = shared.pace.rounds(Pace::LONG_ROUND);

    loop {
        shared.pace.next_round(&mut rounds).await;

        let topology = shared.topology.borrow().clone();

        // The blocking task must own `checks`, so it hands them back together with the result.
        let round = run_blocking(move || (checks.round(topology.as_deref()), checks));
        let Some((problems, used)) = round.await else {
            return;
        };
        checks = used;
        shared.host_problems.send_replace(Arc::new(problems));
    }
}

async fn check_tunnels(shared: &Shared) {
    let mut rounds = shared.pace.rounds(Pace::ROUND);
    loop {
        shared.pace.next_round(&mut rounds).await;

        // Work on a copy, so that readers are not locked out while the evidence is collected.
        let mut checks = shared.tunnel_checks.borrow().clone();
        checks.round(&shared.tunnels_by_host());

        let topology = shared.topology.borrow().clone();
        if checks.needs_evidence()
            && let Some(topology) = topology
        {
            let collecting = run_blocking(move || {
                checks.collect_evidence(&topology);
                checks
            });
            let Some(examined) = collecting.await else {
                return;
            };
            checks = examined;
        }
        shared.tunnel_checks.send_replace(checks);
    }
}

async fn count_connections(shared: &Arc<Shared>) {
    let mut rounds = shared.pace.rounds(ConnectionMap::READ_INTERVAL);
    loop {
        rounds.tick().await;

        // Reading adds the kernel's counters to the totals before they expire, which is all that we need here.
        let shared = Arc::clone(shared);
        run_blocking(move || drop(shared.read_connections())).await;
    }
}

/// Runs `work` on the blocking pool, propagating any panic. Returns `None` if the runtime is shutting down.
pub(super) async fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Option<R> {
    match spawn_blocking(work)
        .await
        .map_err(JoinError::try_into_panic)
    {
        Ok(result) => Some(result),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_cancelled)) => None,
    }
}
