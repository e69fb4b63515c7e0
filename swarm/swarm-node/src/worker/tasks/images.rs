//! Removes images that this node pulled once no service needs them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use swarm_runtime::TaskRuntime;
use tokio::time::sleep;

use crate::{
    rpc::session::{MAX_IMAGES_PER_REQUEST, Request, Response},
    worker::leader_requests::LeaderRequests,
};

/// Runs until the worker stops.
pub(super) async fn run(runtime: Arc<dyn TaskRuntime>, leader: LeaderRequests, interval: Duration) {
    let mut obsolete_before = BTreeSet::new();
    loop {
        sleep(interval).await;

        // An image must be unused for a whole interval, so that `stack rm` followed by `stack deploy` doesn't
        // pull it again.
        let obsolete = obsolete_images(&*runtime, &leader).await;
        for image in obsolete.intersection(&obsolete_before) {
            tracing::info!(image, "removing an image that no service uses");
            runtime.remove_image(image).await;
        }
        obsolete_before = obsolete;
    }
}

async fn obsolete_images(runtime: &dyn TaskRuntime, leader: &LeaderRequests) -> BTreeSet<String> {
    let mut obsolete = BTreeSet::new();
    for images in runtime.unused_images().await.chunks(MAX_IMAGES_PER_REQUEST) {
        let session = leader.session().await;
        let request = Request::FindObsoleteImages(images.to_vec());
        if let Some(Ok(Response::Images(images))) = session.ask(request).await {
            obsolete.extend(images);
        }
    }
    obsolete
}
