//! Parses image references.

/// `[REGISTRY/]PATH[:TAG][@DIGEST]`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Reference<'a> {
    /// The registry, if the name has one, and the path.
    pub(super) repository: &'a str,
    tag: Option<&'a str>,
    pub(super) digest: Option<&'a str>,
}

impl<'a> Reference<'a> {
    pub(super) fn parse(image: &'a str) -> Self {
        let (name, digest) = match image.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (image, None),
        };

        // A colon before a slash introduces the registry's port, not a tag.
        let (repository, tag) = match name.rsplit_once(':') {
            Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag)),
            Some(_) | None => (name, None),
        };
        Self {
            repository,
            tag,
            digest,
        }
    }

    /// The digest or tag to pull. Without one, the engine would pull all tags.
    pub(super) fn version(self) -> &'a str {
        self.digest.or(self.tag).unwrap_or("latest")
    }

    /// The name that the image has after a pull.
    pub(super) fn local_name(self) -> String {
        let separator = if self.digest.is_some() { '@' } else { ':' };
        format!("{}{separator}{}", self.repository, self.version())
    }

    /// Whether this is the id of a local image.
    pub(super) fn is_id(self) -> bool {
        self.repository == "sha256"
    }

    /// The host and port of the registry.
    pub(super) fn registry(self) -> &'a str {
        match self.repository.split_once('/') {
            Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
            Some(_) | None => DOCKER_HUB,
        }
    }
}

pub(super) const DOCKER_HUB: &str = "docker.io";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_no_tag_and_a_digest_replaces_the_tag() {
        for (image, registry, local_name) in [
            ("nginx", "docker.io", "nginx:latest"),
            ("team/app:1", "docker.io", "team/app:1"),
            ("host:5000/app", "host:5000", "host:5000/app:latest"),
            ("ghcr.io/app:1@sha256:0", "ghcr.io", "ghcr.io/app@sha256:0"),
        ] {
            let reference = Reference::parse(image);
            assert_eq!(reference.registry(), registry);
            assert_eq!(reference.local_name(), local_name);
        }
    }
}
