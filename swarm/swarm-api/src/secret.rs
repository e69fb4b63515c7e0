//! Secrets and configs.

use swarm_state::object::{Config, Secret};
use swarm_state::spec::{ConfigSpec, SecretSpec};
use swarm_state::{Timestamp, api_objects};

use crate::VersionView;

api_objects! {
    /// A secret without its data.
    pub struct SecretView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: SecretSpec = "Spec" or Zero,
    }

    /// A config with its data.
    pub struct ConfigView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: ConfigSpec = "Spec" or Zero,
    }
}

impl SecretView {
    /// Presents a secret.
    pub fn new(secret: &Secret) -> Self {
        let spec = SecretSpec {
            data: String::new(),
            ..secret.spec.clone()
        };
        Self {
            id: secret.id.to_string(),
            version: secret.meta.version.into(),
            created_at: secret.meta.created_date(),
            updated_at: secret.meta.updated_date(),
            spec,
            ..Self::default()
        }
    }
}

impl ConfigView {
    /// Presents a config.
    pub fn new(config: &Config) -> Self {
        Self {
            id: config.id.to_string(),
            version: config.meta.version.into(),
            created_at: config.meta.created_date(),
            updated_at: config.meta.updated_date(),
            spec: config.spec.clone(),
            ..Self::default()
        }
    }
}
