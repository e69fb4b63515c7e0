//! Runs the checks of [`health`](crate::health) in rounds, and keeps their results for
//! [`DataPlane::findings`](crate::DataPlane::findings).

use std::{panic::resume_unwind, sync::Arc, time::Duration};

use tokio::{task::spawn_blocking, time::sleep};

use super::Shared;
use crate::{
    connections::ConnectionMap,
    health::{host::HostChecks, tunnels},
};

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

    loop {
        sleep(HOST_INTERVAL).await;

        let topology = shared.topology.borrow().clone();
        let round = spawn_blocking(move || (checks.round(topology.as_deref()), checks));
        let problems;
        (problems, checks) = match round.await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => resume_unwind(panic),
            Err(Err(_cancelled)) => return,
        };
        shared.host_problems.send_replace(Arc::new(problems));
    }
}

async fn check_tunnels(shared: &Shared) {
    loop {
        sleep(tunnels::ROUND).await;

        let mut checks = shared.tunnel_checks.borrow().clone();
        checks.round(&shared.tunnels_by_host());

        let topology = shared.topology.borrow().clone();
        if let Some(topology) = topology.filter(|_| checks.needs_evidence()) {
            let collecting = spawn_blocking(move || {
                checks.collect_evidence(&topology);
                checks
            });
            checks = match collecting.await.map_err(|error| error.try_into_panic()) {
                Ok(checks) => checks,
                Err(Ok(panic)) => resume_unwind(panic),
                Err(Err(_cancelled)) => return,
            };
        }
        shared.tunnel_checks.send_replace(checks);
    }
}

async fn count_connections(shared: &Arc<Shared>) {
    loop {
        sleep(ConnectionMap::READ_INTERVAL).await;

        let shared = Arc::clone(shared);
        let reading = spawn_blocking(move || drop(shared.read_connections())).await;
        if let Err(Ok(panic)) = reading.map_err(|error| error.try_into_panic()) {
            resume_unwind(panic);
        }
    }
}

const HOST_INTERVAL: Duration = Duration::from_secs(5);
