//! The three places in which the engine reports the mounts of a container.

use swarm_api::{ContainerDetails, HostConfig, MountPoint};

/// The mounts that a container has, and its requests for them in `Binds` and `Mounts`.
pub(crate) struct MountLists<'a> {
    pub(crate) points: &'a mut Vec<MountPoint>,
    pub(crate) host: &'a mut HostConfig,
}

impl<'a> MountLists<'a> {
    pub(crate) const fn of(details: &'a mut ContainerDetails) -> Self {
        Self {
            points: &mut details.mounts,
            host: &mut details.host_config,
        }
    }

    /// Replaces each source by the one to show, and hides the mount if there is none.
    pub(crate) fn rewrite_sources(&mut self, shown: impl Fn(&str) -> Option<String>) {
        let rewrite = |source: &mut String| shown(source).map(|new| *source = new).is_some();
        self.points.retain_mut(|mount| rewrite(&mut mount.source));
        self.host
            .mounts
            .retain_mut(|mount| rewrite(&mut mount.source));

        self.host.binds.retain_mut(|bind| {
            let rest = bind.split_off(bind.find(':').unwrap_or(bind.len()));
            let is_shown = rewrite(bind);
            bind.push_str(&rest);
            is_shown
        });
    }
}
