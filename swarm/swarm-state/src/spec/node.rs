//! The specification of a node, and its description of itself.

use serde::{Deserialize, Serialize};

use super::keyword::keywords;
use super::lenient::nullable;
use super::{Extra, Labels, Platform, ResourceLimits, closed};
use crate::InstalledVersion;

/// The body of `POST /nodes/{id}/update`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeSpec {
    /// A name that the operator chose; usually empty.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub name: String,
    /// Labels, named `node.labels.x` in placement constraints.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// The desired role.
    #[serde(deserialize_with = "nullable")]
    pub role: NodeRole,
    /// Whether the node runs tasks.
    #[serde(deserialize_with = "nullable")]
    pub availability: Availability,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for NodeSpec {}

/// What a node reports about itself. Unlike a specification, it keeps no unknown fields.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeDescription {
    /// The node's host name.
    #[serde(deserialize_with = "nullable")]
    pub hostname: String,
    /// Architecture and operating system.
    #[serde(deserialize_with = "closed::platform")]
    pub platform: Platform,
    /// The node's processors and memory.
    #[serde(deserialize_with = "closed::resources")]
    pub resources: ResourceLimits,
    /// The program that runs its tasks.
    #[serde(deserialize_with = "nullable")]
    pub engine: EngineDescription,
    /// The engine that runs its containers, if it has one. Docker has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_engine: Option<ContainerEngine>,
    /// Whether the node only connects attachments, and so gets no tasks. Docker has no such field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_no_runtime: bool,
    /// The version of the node's formats and protocols. Docker has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub installed: Option<InstalledVersion>,
    /// Whether the node's host is shutting down. This drains the node, but unlike the availability
    /// `drain`, it ends when the node registers again after its next boot. Docker has no such field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_shutting_down: bool,
    /// The certificate authority that the node trusts, and the issuer of its own certificate.
    #[serde(
        rename = "TLSInfo",
        deserialize_with = "nullable",
        skip_serializing_if = "Option::is_none"
    )]
    pub tls_info: Option<TlsInfo>,
}

impl super::Field for NodeDescription {}

/// Docker or Podman on a node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerEngine {
    /// Such as `Docker`.
    pub name: String,
    /// The engine's version.
    pub version: String,
    /// Why the engine is not working. While this is set, the node is assigned no tasks that need it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A certificate authority. Differences between a node and the swarm show that the node needs a new
/// certificate.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TlsInfo {
    /// The trusted root certificate in PEM.
    #[serde(deserialize_with = "nullable")]
    pub trust_root: String,
    /// Name of the issuer of node certificates, in DER and base 64.
    #[serde(deserialize_with = "nullable")]
    pub cert_issuer_subject: String,
    /// Public key of that issuer, in DER and base 64.
    #[serde(deserialize_with = "nullable")]
    pub cert_issuer_public_key: String,
}

impl super::Field for TlsInfo {}

/// The program that runs the tasks of a node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EngineDescription {
    /// The engine's version.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub engine_version: String,
    /// Labels, named `engine.labels.x` in placement constraints.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "Labels::is_empty"
    )]
    pub labels: Labels,
    /// The engine's plugins.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub plugins: Vec<EnginePlugin>,
}

/// A plugin of the engine.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EnginePlugin {
    /// Such as `Network`.
    #[serde(rename = "Type", deserialize_with = "nullable")]
    pub kind: String,
    /// Such as `overlay`.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
}

keywords! {
    /// The role of a node.
    NodeRole {
        /// Runs tasks.
        Worker = "worker",
        /// Runs tasks and has a replica of the state.
        Manager = "manager",
    }

    /// Whether a node runs tasks.
    Availability {
        /// The node accepts new tasks.
        Active = "active",
        /// The node keeps its tasks, but accepts no new ones.
        Pause = "pause",
        /// Its tasks are moved to other nodes.
        Drain = "drain",
    }

    /// The observed state of a node.
    NodeState {
        /// The node has joined, but has not opened a session yet.
        Unknown = "unknown",
        /// The node has failed or left.
        Down = "down",
        /// The node has registered and has not been declared down, though it may have lost its
        /// connection.
        Ready = "ready",
        /// Never used, but part of Docker's API.
        Disconnected = "disconnected",
    }
}
