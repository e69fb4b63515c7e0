//! The networks and services that a worker's program has ensured, saved so that it can repeat those calls when it
//! restarts without a leader.

use std::{io, path::Path, sync::Arc};

use serde::{Deserialize, Serialize};
use swarm_io::{Publisher, files};
use swarm_state::{ListChanges, ListItem};
use tokio::sync::{Mutex, OnceCell};

use super::incremental_file::{Incremental, IncrementalFile};
use crate::model::{AttachableObjects, Id, Network, Service};

pub(crate) struct Declarations {
    /// Loaded at the first use.
    content: OnceCell<Publisher<Arc<Declared>>>,
    file: Mutex<IncrementalFile<Declared>>,
}

/// The content of the file. Both lists are sorted by id.
#[derive(Clone, Default, Deserialize, Eq, PartialEq, Serialize)]
struct Declared {
    networks: Vec<Arc<Network>>,
    services: Vec<Arc<Service>>,
}

#[derive(Default, Deserialize, PartialEq, Serialize)]
struct Changes {
    networks: ListChanges<Id, Arc<Network>>,
    services: ListChanges<Id, Arc<Service>>,
}

impl Declarations {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            content: OnceCell::new(),
            file: Mutex::new(IncrementalFile::new(data_dir.join("declarations.json"))),
        }
    }

    pub(crate) async fn to_objects(&self) -> AttachableObjects {
        let Declared { networks, services } = Arc::unwrap_or_clone(self.content().await.get());
        AttachableObjects {
            networks: networks.into_iter().map(Arc::unwrap_or_clone).collect(),
            services: services.into_iter().map(Arc::unwrap_or_clone).collect(),
            workloads: Vec::new(),
        }
    }

    /// Records the result of looking up a network by name or id.
    pub(crate) async fn set_network(&self, term: &str, found: Option<Network>) {
        self.edit(|declared| replace(&mut declared.networks, term, found, |network| &network.name))
            .await;
    }

    /// Records the result of looking up a service by name or id, without its ever-changing members.
    pub(crate) async fn set_service(&self, term: &str, mut found: Option<Service>) {
        if let Some(service) = &mut found {
            service.members.clear();
        }
        self.edit(|declared| replace(&mut declared.services, term, found, |service| &service.name))
            .await;
    }

    async fn edit(&self, edit: impl FnOnce(&mut Declared)) {
        let content = self.content().await;
        content.update(|declared| edit(Arc::make_mut(declared)));

        // Whoever gets the file saves the edits of all who wait for it, so that they share one fsync.
        let mut file = self.file.lock().await;
        if let Err(error) = file.save(content.get()).await {
            tracing::warn!(%error, "cannot save networks and services for a start without a leader");
        }
    }

    async fn content(&self) -> &Publisher<Arc<Declared>> {
        let load = async || {
            // The file is only a cache, so an unreadable one counts as empty.
            let saved = self.file.lock().await.load().await;
            let mut declared = saved.ok().flatten().unwrap_or_default();

            // Version 0.3 sorted them by name.
            declared.networks.sort_by_key(ListItem::id);
            declared.services.sort_by_key(ListItem::id);
            Publisher::new(Arc::new(declared))
        };
        self.content.get_or_init(load).await
    }
}

/// Replaces the items that have the name of `found`, or else the name or id `term`.
fn replace<T: Eq>(list: &mut Vec<Arc<T>>, term: &str, found: Option<T>, name_of: fn(&T) -> &str)
where
    Arc<T>: ListItem<Id>,
{
    let name = found.as_ref().map_or(term, name_of);
    let id = term.parse().ok();
    let removed = list
        .iter()
        .filter(|item| name_of(item) == name || Some(item.id()) == id)
        .map(ListItem::id)
        .collect();

    let changed = found.map(Arc::new).into_iter().collect();
    ListChanges { removed, changed }.apply(list);
}

impl Incremental for Declared {
    type Changes = Changes;

    const IS_DURABLE: bool = true;

    fn changes_since(&self, saved: &Self) -> Option<Changes> {
        Some(Changes {
            networks: ListChanges::between(&saved.networks, &self.networks),
            services: ListChanges::between(&saved.services, &self.services),
        })
    }

    fn apply(&mut self, changes: Changes) {
        changes.networks.apply(&mut self.networks);
        changes.services.apply(&mut self.services);
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        files::sync::create(path, &serde_json::to_vec(self)?, 0o600)
    }
}

impl ListItem<Id> for Arc<Network> {
    fn id(&self) -> Id {
        self.id
    }
}

impl ListItem<Id> for Arc<Service> {
    fn id(&self) -> Id {
        self.id
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::rpc::samples::fixtures;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_file_of_version_0_3_is_loaded_and_changes_are_appended_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("declarations.json");
        fs::copy(fixtures("0.3").join("declarations.json"), &path).unwrap();
        let mut expected: AttachableObjects = files::sync::load(&path).unwrap().unwrap();
        expected.workloads.clear();

        let declarations = Declarations::new(dir.path());
        assert_eq!(declarations.to_objects().await, expected);

        // Repeating a result changes nothing.
        let network = expected.networks.pop().unwrap();
        for _ in 0..3 {
            let found = Some(network.clone());
            declarations.set_network(&network.name, found).await;
        }
        declarations.set_network(network.id.as_str(), None).await;

        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 2);
        assert_eq!(Declarations::new(dir.path()).to_objects().await, expected);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_file_of_version_0_4_is_loaded_with_its_changes() {
        // The changes in this sample lead to the content of the older one.
        let expected = Declarations::new(&fixtures("0.3")).to_objects().await;
        assert_eq!((expected.networks.len(), expected.services.len()), (1, 1));

        let loaded = Declarations::new(&fixtures("0.4")).to_objects().await;
        assert_eq!(loaded, expected);
    }
}
