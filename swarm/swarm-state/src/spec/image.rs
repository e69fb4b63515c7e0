//! Parses the names of images and plugins, and supplies their default registry and tag.

/// `[REGISTRY/]PATH[:TAG][@DIGEST]`, split as Docker does. The parts are not validated; the engine does that.
///
/// ```
/// use swarm_state::spec::ImageReference;
///
/// let image = ImageReference::parse("docker.io/library/nginx");
/// assert_eq!(image.local_name(), "docker.io/library/nginx:latest");
/// assert_eq!(image.short_name(), "nginx");
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ImageReference<'a> {
    /// The registry, if the name has one, and the path.
    pub repository: &'a str,
    tag: Option<&'a str>,
    /// The digest, with its algorithm.
    pub digest: Option<&'a str>,
}

impl<'a> ImageReference<'a> {
    /// Splits a name into its parts.
    pub fn parse(image: &'a str) -> Self {
        let (name, digest) = split_suffix(image, '@');
        let (repository, tag) = split_suffix(name, ':');
        Self {
            repository,
            tag,
            digest,
        }
    }

    /// The digest or tag to pull. Without one, the engine would pull all tags.
    pub fn version(self) -> &'a str {
        self.digest.or(self.tag).unwrap_or(DEFAULT_TAG)
    }

    /// The name that the image has after a pull.
    pub fn local_name(self) -> String {
        let separator = if self.digest.is_some() { '@' } else { ':' };
        format!("{}{separator}{}", self.repository, self.version())
    }

    /// The name without the default registry, namespace and tag, which clients add and remove. Two names
    /// mean the same image if their short names are equal.
    pub fn short_name(self) -> String {
        // This decides whether a task is outdated. A release that tells more names apart than the previous
        // one would restart tasks during the upgrade.
        let path = match self.repository.split_once('/') {
            Some((host, path)) if Self::is_docker_hub(host) => path,
            Some(_) | None => self.repository,
        };
        let mut name = path.strip_prefix("library/").unwrap_or(path).to_owned();

        if let Some(tag) = self.tag.filter(|tag| *tag != DEFAULT_TAG) {
            name.extend([":", tag]);
        }
        if let Some(digest) = self.digest {
            name.extend(["@", digest]);
        }
        name
    }

    /// Whether this is the full id of a local image, with or without `sha256:`.
    pub fn is_id(self) -> bool {
        let is_hash = self.repository.len() == 64
            && self.repository.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.repository == "sha256" || (is_hash && self.tag.is_none())
    }

    /// The host and port of the registry. Defaults to Docker Hub.
    pub fn registry(self) -> &'a str {
        match self.repository.split_once('/') {
            Some((first, _)) if is_host(first) => first,
            Some(_) | None => DOCKER_HUB,
        }
    }

    /// Whether a registry is Docker Hub, which has two host names.
    pub fn is_docker_hub(registry: &str) -> bool {
        matches!(registry, DOCKER_HUB | "index.docker.io")
    }
}

/// Splits off a tag or a digest. Neither contains a slash, so the port of a registry is not taken for a tag.
pub(super) fn split_suffix(name: &str, separator: char) -> (&str, Option<&str>) {
    match name.rsplit_once(separator) {
        Some((rest, suffix)) if !suffix.contains('/') => (rest, Some(suffix)),
        Some(_) | None => (name, None),
    }
}

/// Whether the first component of a name is a registry. A path cannot contain capital letters.
fn is_host(component: &str) -> bool {
    component == "localhost"
        || component.contains(['.', ':'])
        || component.contains(char::is_uppercase)
}

const DOCKER_HUB: &str = "docker.io";
const DEFAULT_TAG: &str = "latest";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_no_tag_and_a_digest_replaces_the_tag() {
        for (image, registry, local_name) in [
            ("nginx", "docker.io", "nginx:latest"),
            ("team/app:1", "docker.io", "team/app:1"),
            ("localhost:1", "docker.io", "localhost:1"),
            ("localhost/app", "localhost", "localhost/app:latest"),
            ("Host/app", "Host", "Host/app:latest"),
            ("host:5000/app", "host:5000", "host:5000/app:latest"),
            ("[::1]:5000/app:1", "[::1]:5000", "[::1]:5000/app:1"),
            ("ghcr.io/app:1@sha256:0", "ghcr.io", "ghcr.io/app@sha256:0"),
        ] {
            let reference = ImageReference::parse(image);
            assert_eq!(reference.registry(), registry);
            assert_eq!(reference.local_name(), local_name);
        }
    }

    #[test]
    fn a_short_name_lacks_only_the_defaults() {
        for (image, short_name) in [
            ("docker.io/library/nginx:latest", "nginx"),
            ("index.docker.io/library/nginx:1", "nginx:1"),
            ("library/nginx:latest@sha256:0", "nginx@sha256:0"),
            ("docker.io/team/app:1@sha256:0", "team/app:1@sha256:0"),
            ("host:5000/library/app:latest", "host:5000/library/app"),
            ("host:///opt/app@2/run:latest", "host:///opt/app@2/run"),
            ("sha256:0", "sha256:0"),
            ("", ""),
        ] {
            assert_eq!(ImageReference::parse(image).short_name(), short_name);
        }
    }

    #[test]
    fn an_id_needs_no_algorithm() {
        let hash = "0a".repeat(32);
        assert!(ImageReference::parse(&hash).is_id());
        assert!(ImageReference::parse(&format!("sha256:{hash}")).is_id());
        assert!(!ImageReference::parse(&format!("app@sha256:{hash}")).is_id());
        assert!(!ImageReference::parse("cafe").is_id());
    }
}
