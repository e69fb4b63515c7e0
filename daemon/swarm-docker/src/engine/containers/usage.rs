//! Adapts an older engine's `docker system df` response for clients that use API 1.52 or later.

use serde_json::{Value, json};

use crate::api::json::Fields as _;

/// Adds the summaries that newer clients read instead of the lists.
pub(super) fn add_summaries(usage: &mut Value) {
    for (list, summary) in KINDS {
        let items = usage.items(&format!("/{list}"));
        if items.is_empty() || usage.get(summary).is_some() {
            continue;
        }

        let mut active_count = 0;
        let mut total_size = 0_u64;
        let mut reclaimable = 0_u64;
        for item in items {
            let size = own_size(list, item);
            total_size = total_size.saturating_add(size);
            if is_active(list, item) {
                active_count += 1;
            } else {
                reclaimable = reclaimable.saturating_add(size);
            }
        }

        // The per-image sizes exclude shared layers, so take the total from the engine.
        if list == "Images" {
            total_size = number(usage, "/LayersSize");
        }
        let value = json!({
            "TotalCount": items.len(),
            "ActiveCount": active_count,
            "TotalSize": total_size,
            "Reclaimable": reclaimable,
            "Items": items,
        });
        usage.set(&[summary], value);
    }
}

/// The bytes that only this item uses.
fn own_size(list: &str, item: &Value) -> u64 {
    match list {
        "Images" => number(item, "/Size").saturating_sub(number(item, "/SharedSize")),
        "Containers" => number(item, "/SizeRw"),
        "Volumes" => number(item, "/UsageData/Size"),
        _ if item.at("/Shared") == true => 0,
        _ => number(item, "/Size"),
    }
}

fn is_active(list: &str, item: &Value) -> bool {
    match list {
        "Images" => number(item, "/Containers") > 0,
        "Containers" => matches!(item.text("/State"), "running" | "paused" | "restarting"),
        "Volumes" => number(item, "/UsageData/RefCount") > 0,
        _ => item.at("/InUse") == true,
    }
}

/// Reads a size or count, treating the engine's -1 for "unknown" as 0.
fn number(value: &Value, place: &str) -> u64 {
    value.at(place).as_u64().unwrap_or(0)
}

/// The names of each list and its summary.
const KINDS: [(&str, &str); 4] = [
    ("Images", "ImageUsage"),
    ("Containers", "ContainerUsage"),
    ("Volumes", "VolumeUsage"),
    ("BuildCache", "BuildCacheUsage"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_unused_images_do_not_share_is_reclaimable() {
        let images = json!([
            {"Size": 30, "SharedSize": 10, "Containers": 1},
            {"Size": 15, "SharedSize": 10, "Containers": 0},
        ]);
        let mut usage = json!({"LayersSize": 35, "Images": images});
        add_summaries(&mut usage);

        let expected = json!({
            "TotalCount": 2, "ActiveCount": 1, "TotalSize": 35, "Reclaimable": 5, "Items": images,
        });
        assert_eq!(usage["ImageUsage"], expected);
    }
}
