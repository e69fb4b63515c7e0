//! Builds the catalog once for all sessions that follow it, and only if its objects have changed.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
};

use swarm_io::Lock;
use swarm_state::{ListItem, State};

use crate::model::{AttachableObjects, CatalogItem};

/// The latest catalog. Only sessions keep it alive, so it does not last until this manager is a follower that
/// loads a snapshot, after which versions could repeat.
#[derive(Default)]
pub(super) struct CatalogCache(Lock<Weak<Catalog>>);

pub(super) struct Catalog {
    pub(super) version: u64,
    /// Sorted by their keys.
    pub(super) items: Vec<CatalogItem>,
}

impl CatalogCache {
    pub(super) fn of(&self, state: &State) -> Arc<Catalog> {
        let version = state.catalog_version();
        let mut cached = self.0.lock();
        if let Some(catalog) = cached.upgrade()
            && catalog.version == version
        {
            return catalog;
        }

        let items = into_items(AttachableObjects::new(state));
        let catalog = Arc::new(Catalog { version, items });
        *cached = Arc::downgrade(&catalog);
        catalog
    }
}

fn into_items(objects: AttachableObjects) -> Vec<CatalogItem> {
    let mut items = Vec::new();
    let mut network_ids = BTreeMap::new();
    for network in objects.networks {
        network_ids.insert(network.name.clone(), network.id);
        items.push(CatalogItem::Network(network));
    }

    for mut service in objects.services {
        for member in mem::take(&mut service.members) {
            let service = service.id;
            items.push(CatalogItem::Member { service, member });
        }
        items.push(CatalogItem::Service(Box::new(service)));
    }

    for workload in objects.workloads {
        if let Some(&network) = network_ids.get(&workload.network) {
            items.push(CatalogItem::Workload { network, workload });
        }
    }

    items.sort_by_cached_key(CatalogItem::id);
    items
}
