//! `docker system df`. Sizes and counts are -1 if the engine does not know them.

use swarm_state::api_objects;
use swarm_state::spec::Labels;

api_objects! {
    /// The response to `GET /system/df`. API 1.52 has replaced the lists by summaries.
    pub struct DiskUsage {
        layers_size: i64 = "LayersSize" or Zero,
        images: Vec<UsageItem> = "Images" or Zero,
        containers: Vec<UsageItem> = "Containers" or Zero,
        volumes: Vec<UsageItem> = "Volumes" or Zero,
        build_cache: Vec<UsageItem> = "BuildCache" or Zero,
        image_usage: Option<UsageSummary> = "ImageUsage",
        container_usage: Option<UsageSummary> = "ContainerUsage",
        volume_usage: Option<UsageSummary> = "VolumeUsage",
        build_cache_usage: Option<UsageSummary> = "BuildCacheUsage",
    }

    /// The disk usage of one kind of object.
    pub struct UsageSummary {
        total_count: usize = "TotalCount" or Zero,
        active_count: usize = "ActiveCount" or Zero,
        total_size: i64 = "TotalSize" or Zero,
        reclaimable: i64 = "Reclaimable" or Zero,
        items: Vec<UsageItem> = "Items" or Zero,
    }

    /// An image, container, volume or build cache entry. Each kind has only some of the fields.
    pub struct UsageItem {
        names: Vec<String> = "Names",
        labels: Labels = "Labels",
        state: String = "State",
        size: i64 = "Size",
        shared_size: i64 = "SharedSize",
        size_rw: i64 = "SizeRw",
        containers: i64 = "Containers",
        usage_data: VolumeUsage = "UsageData",
        shared: bool = "Shared",
        in_use: bool = "InUse",
    }

    /// The size and the users of a volume.
    pub struct VolumeUsage {
        size: i64 = "Size",
        ref_count: i64 = "RefCount",
    }
}
