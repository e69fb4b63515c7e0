//! Reads the types that workers' reports share with specifications, without their unknown fields.
//!
//! A specification keeps those for the user who wrote them. From a worker they would reach Docker's clients,
//! which match field names in any case, and fail on a value of the wrong type.

use serde::{Deserialize, Deserializer};

use super::{Extra, GenericResource, Platform, PortConfig, Protocol, PublishMode, ResourceLimits};

pub(super) fn platform<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Platform, D::Error> {
    let known = KnownPlatform::deserialize(deserializer)?;
    Ok(Platform {
        architecture: known.architecture,
        os: known.os,
        extra: Extra::new(),
    })
}

pub(super) fn resources<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<ResourceLimits, D::Error> {
    let known = KnownResources::deserialize(deserializer)?;
    Ok(ResourceLimits {
        nano_cpus: known.nano_cpus,
        memory_bytes: known.memory_bytes,
        generic_resources: known.generic_resources,
        ..ResourceLimits::default()
    })
}

pub(crate) fn ports<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<PortConfig>, D::Error> {
    let known = Vec::<KnownPort>::deserialize(deserializer)?;
    let ports = known.into_iter().map(|port| PortConfig {
        name: port.name,
        protocol: port.protocol,
        target_port: port.target_port,
        published_port: port.published_port,
        publish_mode: port.publish_mode,
        extra: Extra::new(),
    });
    Ok(ports.collect())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KnownPlatform {
    architecture: String,
    #[serde(rename = "OS")]
    os: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KnownResources {
    #[serde(rename = "NanoCPUs")]
    nano_cpus: i64,
    memory_bytes: i64,
    generic_resources: Vec<GenericResource>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KnownPort {
    name: String,
    protocol: Option<Protocol>,
    target_port: u16,
    published_port: u16,
    publish_mode: Option<PublishMode>,
}
