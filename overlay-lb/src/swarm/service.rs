use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

/// What a service has in one network, whether or not it has any [`Endpoint`](super::Endpoint) there.
///
/// ```
/// use overlay_lb::swarm::{Service, View};
///
/// let vip = "10.0.1.2".parse()?;
/// let mut web = Service::new("web");
/// web.vips = vec![vip];
///
/// let mut view = View::default();
/// view.insert_service("s1", web);
/// assert!(view.virtual_ip(vip).unwrap().backends.is_empty());
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Service {
    /// The service's name.
    pub name: String,
    /// Its additional names in this network.
    pub aliases: Vec<String>,
    /// The stack that it belongs to.
    pub stack: Option<String>,
    /// Its virtual IPs in this network; none if its name resolves to the tasks (`dnsrr`).
    pub vips: Vec<IpAddr>,
}

impl Service {
    /// Creates a service with no aliases, stack or VIPs.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            aliases: Vec::new(),
            stack: None,
            vips: Vec::new(),
        }
    }
}
