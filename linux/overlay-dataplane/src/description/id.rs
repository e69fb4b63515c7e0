//! Object ids, which are arbitrary strings chosen by the caller.

use std::{borrow::Borrow, fmt, sync::Arc};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// Any string is valid, and cloning is cheap.
        #[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Returns the id as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl From<&str> for $name {
            fn from(id: &str) -> Self {
                Self(id.into())
            }
        }

        impl From<String> for $name {
            fn from(id: String) -> Self {
                Self(id.into())
            }
        }

        impl From<&Self> for $name {
            fn from(id: &Self) -> Self {
                id.clone()
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        #[cfg(feature = "serde")]
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        #[cfg(feature = "serde")]
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer).map(Self::from)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

id! {
    /// The id of a [`Host`](crate::Host).
    HostId
}

id! {
    /// The id of a [`Network`](crate::Network).
    NetworkId
}

id! {
    /// The id of a [`Service`](crate::Service).
    ServiceId
}

id! {
    /// The cluster-wide id of a workload, shared by its [`Workload`](crate::Workload) and its
    /// [`Endpoint`](crate::Endpoint)s.
    WorkloadId
}

/// Identifies a described object of any kind in an error.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum ObjectId {
    /// A [`Host`](crate::Host).
    Host(HostId),
    /// A [`Network`](crate::Network).
    Network(NetworkId),
    /// A [`Service`](crate::Service).
    Service(ServiceId),
    /// An [`Endpoint`](crate::Endpoint) of this workload.
    Endpoint(WorkloadId),
    /// A [`Workload`](crate::Workload) of this host.
    Workload(WorkloadId),
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(id) => write!(f, "host {id}"),
            Self::Network(id) => write!(f, "network {id}"),
            Self::Service(id) => write!(f, "service {id}"),
            Self::Endpoint(id) => write!(f, "endpoint {id}"),
            Self::Workload(id) => write!(f, "workload {id}"),
        }
    }
}
