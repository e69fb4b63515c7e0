//! Adapts an older engine's `docker system df` response for clients that use API 1.52 or later.

use swarm_api::{DiskUsage, UsageItem, UsageSummary};

/// Adds the summaries that newer clients read instead of the lists.
pub(super) fn add_summaries(usage: &mut DiskUsage) {
    // The per-image sizes exclude shared layers, so take the total from the engine.
    let images = summarize(
        &usage.images,
        |image| image.size.saturating_sub(image.shared_size.max(0)),
        |image| image.containers > 0,
    )
    .map(|summary| UsageSummary {
        total_size: usage.layers_size.max(0),
        ..summary
    });
    let containers = summarize(
        &usage.containers,
        |container| container.size_rw,
        |container| matches!(&*container.state, "running" | "paused" | "restarting"),
    );
    let volumes = summarize(
        &usage.volumes,
        |volume| volume.usage_data.size,
        |volume| volume.usage_data.ref_count > 0,
    );
    let cache = summarize(
        &usage.build_cache,
        |entry| if entry.shared { 0 } else { entry.size },
        |entry| entry.in_use,
    );

    usage.image_usage = usage.image_usage.take().or(images);
    usage.container_usage = usage.container_usage.take().or(containers);
    usage.volume_usage = usage.volume_usage.take().or(volumes);
    usage.build_cache_usage = usage.build_cache_usage.take().or(cache);
}

/// `own_size` gives the bytes that only one item uses, or a negative number if they are unknown.
fn summarize(
    items: &[UsageItem],
    own_size: fn(&UsageItem) -> i64,
    is_active: fn(&UsageItem) -> bool,
) -> Option<UsageSummary> {
    let mut summary = UsageSummary {
        total_count: items.len(),
        items: items.to_vec(),
        ..UsageSummary::default()
    };
    for item in items {
        let size = own_size(item).max(0);
        summary.total_size = summary.total_size.saturating_add(size);
        if is_active(item) {
            summary.active_count += 1;
        } else {
            summary.reclaimable = summary.reclaimable.saturating_add(size);
        }
    }
    (!items.is_empty()).then_some(summary)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_what_unused_images_do_not_share_is_reclaimable() {
        let images = json!([
            {"Size": 30, "SharedSize": 10, "Containers": 1},
            {"Size": 15, "SharedSize": 10, "Containers": 0},
        ]);
        let mut usage = from_value(json!({"LayersSize": 35, "Images": images})).unwrap();
        add_summaries(&mut usage);

        let expected = json!({
            "TotalCount": 2, "ActiveCount": 1, "TotalSize": 35, "Reclaimable": 5, "Items": images,
        });
        assert_eq!(json!(usage)["ImageUsage"], expected);
    }
}
