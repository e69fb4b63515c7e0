//! Keeps the findings about the CNI configurations that this node's attachments were made with.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use overlay_dataplane::health::Pace;
use swarm_diagnosis::findings::cni;
use swarm_io::{blocking, tick};

use super::owner::Attachments;

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    loop {
        let changed = attachments.changed();
        let names: BTreeSet<String> = attachments.with(|supervisor, _| {
            supervisor
                .attached()
                .filter_map(|attached| cni::configuration_of(&attached.request.owner))
                .map(str::to_owned)
                .collect()
        });

        if names.is_empty() {
            attachments.cni_findings.set_if_different(Vec::new());
            changed.await;
            continue;
        }

        let findings = blocking(move || {
            cni::DIRECTORIES
                .iter()
                .flat_map(|directory| cni::examine(Path::new(directory), &names))
                .collect()
        })
        .await;
        attachments.cni_findings.set_if_different(findings);

        tokio::select! {
            () = changed => {}
            () = tick(Pace::LONG_ROUND) => {}
        }
    }
}
