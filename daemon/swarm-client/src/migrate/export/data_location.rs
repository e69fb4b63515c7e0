//! Decides, without I/O, on which host a replica has its data when no task shows that.
//!
//! A service that was scaled down has lost the history of its tasks, but their volumes are still on the hosts. If such
//! a replica started elsewhere in the new swarm, it would get an empty volume.

use std::collections::BTreeSet;

use swarm_state::spec::{Mount, MountKind, Placeholders, Storage};

use crate::migrate::snapshot::{Node, Service};

/// A node on which the service may run.
pub(super) struct Host<'a> {
    pub(super) node: &'a Node,
    /// Those of the [`volumes_to_look_for`] that it has, or `None` if its engine is out of reach.
    pub(super) volumes: Option<BTreeSet<String>>,
}

/// Where the data of a replica is, by host name.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Location<'a> {
    /// It can only be on this host.
    Known(&'a str),
    /// It is on these hosts, but a higher slot is pinned. The new swarm starts the lowest pinned slots, so pinning
    /// this one would displace a replica that runs.
    InGap(Vec<&'a str>),
    /// It may be on any of these hosts.
    Ambiguous(Vec<&'a str>),
}

/// The names of the volumes that [`decide`] needs to know about.
pub(super) fn volumes_to_look_for(service: &Service, node: &Node) -> BTreeSet<String> {
    slots_to_locate(service)
        .into_iter()
        .flat_map(|slot| local_volumes(service, slot, node))
        .map(|mount| mount.source)
        .collect()
}

/// Returns the slots that have left data somewhere, in ascending order and up to the first ambiguous one.
pub(super) fn decide<'a>(service: &Service, hosts: &[Host<'a>]) -> Vec<(u64, Location<'a>)> {
    let highest_pinned = service.pinned().map(|replica| replica.slot).max();

    let mut locations = Vec::new();
    for slot in slots_to_locate(service) {
        // Without any history, the first replica has presumably run somewhere. For the others, only a volume of
        // their own shows that they have run at all.
        let is_presumed = highest_pinned.is_none() && slot == first_slot(service);
        let candidates: Vec<&str> = hosts
            .iter()
            .filter(|host| {
                if is_presumed {
                    host.may_have_data(service, slot)
                } else {
                    host.has_own_volume(service, slot)
                }
            })
            .map(|host| host.node.host.as_str())
            .collect();
        if candidates.is_empty() {
            continue;
        }

        if highest_pinned.is_some_and(|highest| slot < highest) {
            locations.push((slot, Location::InGap(candidates)));
        } else if let [host] = candidates[..] {
            locations.push((slot, Location::Known(host)));
        } else {
            // This leaves a gap, so a higher slot must not be pinned either.
            locations.push((slot, Location::Ambiguous(candidates)));
            break;
        }
    }
    locations
}

impl Host<'_> {
    /// A host is only ruled out if it lacks all the named volumes. The API does not show its directories.
    fn may_have_data(&self, service: &Service, slot: u64) -> bool {
        let Some(existing) = &self.volumes else {
            return true;
        };

        let mounts = local_volumes(service, slot, self.node);
        mounts.is_empty() || mounts.iter().any(|mount| existing.contains(&mount.source))
    }

    /// Whether the host has a volume that this slot does not share with the others.
    fn has_own_volume(&self, service: &Service, slot: u64) -> bool {
        let Some(existing) = &self.volumes else {
            return false;
        };

        let of_next_slot = local_volumes(service, slot + 1, self.node);
        local_volumes(service, slot, self.node)
            .iter()
            .any(|mount| existing.contains(&mount.source) && !of_next_slot.contains(mount))
    }
}

/// The slots that may have data on a host, and are not pinned yet.
fn slots_to_locate(service: &Service) -> Vec<u64> {
    if service.is_global() || !service.mounts().iter().any(has_local_data) {
        return Vec::new();
    }

    let pinned: BTreeSet<u64> = service.pinned().map(|replica| replica.slot).collect();
    let has_volume_per_slot = service.mounts().iter().any(|mount| {
        mount.kind() == Some(MountKind::Volume) && mount.source.contains(".Task.Slot")
    });
    if !pinned.is_empty() && (!has_volume_per_slot || service.runs_once()) {
        return Vec::new();
    }

    let first = first_slot(service);
    let last = if has_volume_per_slot { MAX_SLOT } else { first };
    (first..=last)
        .filter(|slot| !pinned.contains(slot))
        .collect()
}

/// As in Docker, the tasks of a job are numbered from 0, and the replicas of other services from 1.
fn first_slot(service: &Service) -> u64 {
    if service.is_job() { 0 } else { 1 }
}

fn local_volumes(service: &Service, slot: u64, node: &Node) -> Vec<Mount> {
    let mut mounts = named_volumes(service, slot, node);
    mounts.retain(has_local_data);
    mounts
}

/// The volumes that a replica would mount on this node, with their templates expanded.
pub(super) fn named_volumes(service: &Service, slot: u64, node: &Node) -> Vec<Mount> {
    let mut container = service
        .spec
        .task_template
        .container_spec
        .clone()
        .unwrap_or_default();
    let values = Placeholders {
        service_name: service.name(),
        service_labels: Some(&service.spec.labels),
        node_id: &node.id,
        node_hostname: &node.host,
        task_slot: &slot.to_string(),
        ..Placeholders::default()
    };
    if values.expand(&mut container).is_err() {
        return Vec::new();
    }

    container
        .mounts
        .retain(|mount| mount.kind() == Some(MountKind::Volume) && !mount.source.is_empty());
    container.mounts
}

fn has_local_data(mount: &Mount) -> bool {
    let storage = Storage::of(mount);
    storage.holds_data() && storage.is_tied_to_host()
}

/// How far to look for volumes that are named after slots, whose numbers can have gaps.
const MAX_SLOT: u64 = 64;

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use swarm_state::spec::NodeSpec;

    use super::Location::{Ambiguous, InGap, Known};
    use super::*;
    use crate::migrate::snapshot::Replica;

    #[test]
    fn without_history_the_data_is_on_the_only_host_with_the_volume() {
        let service = service(&[volume("db")], &[]);

        assert_locations(&service, [Some(""), Some("db")], &[(1, Known("b"))]);
        assert_locations(&service, [Some(""), Some("other")], &[]);
        assert_locations(&service, [Some("db"), Some("db")], &[(1, on_either())]);
    }

    #[test]
    fn a_host_is_not_ruled_out_if_we_cannot_look() {
        let with_volume = service(&[volume("db")], &[]);
        assert_locations(&with_volume, [None, Some("db")], &[(1, on_either())]);

        let directory = json!({"Type": "bind", "Source": "/srv/db", "Target": "/data"});
        let with_directory = service(&[directory], &[]);
        assert_locations(&with_directory, [Some(""), Some("")], &[(1, on_either())]);
    }

    #[test]
    fn only_a_volume_of_its_own_locates_a_further_replica() {
        let service = service(&[volume("shared"), volume(PER_SLOT)], &[1]);

        let volumes = [Some("shared db1 db3"), Some("shared db2")];
        assert_locations(&service, volumes, &[(2, Known("b")), (3, Known("a"))]);
        assert_locations(&service, [Some("shared db1"), None], &[]);
    }

    #[test]
    fn a_slot_below_a_pinned_one_is_not_pinned() {
        let service = service(&[volume(PER_SLOT)], &[2]);

        let expected = [(1, InGap(vec!["b"])), (3, Known("b"))];
        assert_locations(&service, [None, Some("db1 db3")], &expected);
    }

    #[test]
    fn no_slot_above_an_ambiguous_one_is_pinned() {
        let service = service(&[volume(PER_SLOT)], &[1]);

        let volumes = [Some("db2 db3"), Some("db2")];
        assert_locations(&service, volumes, &[(2, on_either())]);
    }

    #[test]
    fn the_first_slot_of_a_job_is_zero() {
        let mut job = service(&[volume(PER_SLOT)], &[]);
        job.spec.mode = from_value(json!({"ReplicatedJob": {}})).unwrap();

        assert_locations(&job, [Some("db0"), Some("")], &[(0, Known("a"))]);
    }

    #[test]
    fn no_engine_is_asked_if_there_is_nothing_to_locate() {
        let mut global = service(&[volume("db")], &[]);
        global.spec.mode = from_value(json!({"Global": {}})).unwrap();
        let mut job = service(&[volume(PER_SLOT)], &[0]);
        job.spec.mode = from_value(json!({"ReplicatedJob": {}})).unwrap();

        for service in [
            global,
            job,
            service(&[], &[]),
            service(&[volume("db")], &[2]),
        ] {
            assert!(volumes_to_look_for(&service, &node("a")).is_empty());
            assert_locations(&service, [None, None], &[]);
        }
    }

    /// `volumes` lists those of the hosts `a` and `b`, or is `None` for a host that is out of reach.
    #[track_caller]
    fn assert_locations(
        service: &Service,
        volumes: [Option<&str>; 2],
        expected: &[(u64, Location<'_>)],
    ) {
        let nodes = [node("a"), node("b")];
        let mut hosts = Vec::new();
        for (node, existing) in nodes.iter().zip(volumes) {
            let volumes = existing.map(|existing| {
                let existing = existing.split(' ').map(str::to_owned).collect();
                &volumes_to_look_for(service, node) & &existing
            });
            hosts.push(Host { node, volumes });
        }

        assert_eq!(decide(service, &hosts), expected);
    }

    fn on_either() -> Location<'static> {
        Ambiguous(vec!["a", "b"])
    }

    fn service(mounts: &[Value], pinned_slots: &[u64]) -> Service {
        let task = json!({"ContainerSpec": {"Mounts": mounts}});
        let replicas = pinned_slots.iter().map(|slot| Replica {
            slot: *slot,
            host: "a".to_owned(),
            ..Replica::default()
        });
        Service {
            spec: from_value(json!({"Name": "db", "TaskTemplate": task})).unwrap(),
            ports: Vec::new(),
            replicas: replicas.collect(),
        }
    }

    fn volume(name: &str) -> Value {
        json!({"Type": "volume", "Source": name, "Target": "/data"})
    }

    fn node(host: &str) -> Node {
        Node {
            id: host.to_owned(),
            host: host.to_owned(),
            addr: String::new(),
            port: None,
            is_ready: true,
            spec: NodeSpec::default(),
        }
    }

    const PER_SLOT: &str = "db{{.Task.Slot}}";
}
