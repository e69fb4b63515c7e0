//! Secrets and configs.

use super::names::check_file_name;
use super::{check_version, invalid_argument, not_found};
use crate::object::{Config, Meta, Secret};
use crate::spec::{ConfigSpec, Labels, SecretSpec};
use crate::table::Key;
use crate::{
    Change, ConfigId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, SecretId, State,
};

impl State {
    pub(super) fn create_secret(
        &mut self,
        changes: &mut Vec<Change>,
        id: SecretId,
        spec: &SecretSpec,
    ) -> Result<ReplyValue, RequestError> {
        check_file_name(&spec.name)?;
        check_size("secret", &spec.data, SECRET_BYTES)?;
        if self.secrets.contains_key(&id) || self.secrets.has_name(&spec.name) {
            return Err(already_exists("secret", &spec.name));
        }

        let secret = Secret {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            spec: spec.clone(),
        };
        self.secrets.insert(id, secret);
        changes.push(Change::created(ObjectKind::Secret, id, &spec.name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn update_secret(
        &mut self,
        changes: &mut Vec<Change>,
        id: SecretId,
        version: u64,
        labels: &Labels,
    ) -> Result<ReplyValue, RequestError> {
        let secret = self
            .secrets
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Secret, id))?;
        check_version(version, secret.meta)?;

        secret.spec.labels = labels.clone();
        secret
            .meta
            .update_spec(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Secret, id, &secret.spec.name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn remove_secret(
        &mut self,
        changes: &mut Vec<Change>,
        id: SecretId,
    ) -> Result<ReplyValue, RequestError> {
        let secret = self
            .secrets
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Secret, id))?;
        let name = secret.spec.name.clone();
        let users = self.services_using(&Key::Secret(id));
        check_unused("secret", &name, &users)?;

        self.secrets.remove(&id);
        changes.push(Change::removed(ObjectKind::Secret, id, &name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn create_config(
        &mut self,
        changes: &mut Vec<Change>,
        id: ConfigId,
        spec: &ConfigSpec,
    ) -> Result<ReplyValue, RequestError> {
        check_file_name(&spec.name)?;
        check_size("config", &spec.data, CONFIG_BYTES)?;
        if self.configs.contains_key(&id) || self.configs.has_name(&spec.name) {
            return Err(already_exists("config", &spec.name));
        }

        let config = Config {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            spec: spec.clone(),
        };
        self.configs.insert(id, config);
        changes.push(Change::created(ObjectKind::Config, id, &spec.name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn update_config(
        &mut self,
        changes: &mut Vec<Change>,
        id: ConfigId,
        version: u64,
        labels: &Labels,
    ) -> Result<ReplyValue, RequestError> {
        let config = self
            .configs
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Config, id))?;
        check_version(version, config.meta)?;

        config.spec.labels = labels.clone();
        config
            .meta
            .update_spec(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Config, id, &config.spec.name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn remove_config(
        &mut self,
        changes: &mut Vec<Change>,
        id: ConfigId,
    ) -> Result<ReplyValue, RequestError> {
        let config = self
            .configs
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Config, id))?;
        let name = config.spec.name.clone();
        let users = self.services_using(&Key::Config(id));
        check_unused("config", &name, &users)?;

        self.configs.remove(&id);
        changes.push(Change::removed(ObjectKind::Config, id, &name));
        Ok(ReplyValue::Done)
    }

    /// The names of the services that use a secret or config.
    fn services_using(&self, key: &Key) -> Vec<&str> {
        self.services
            .find(key)
            .map(|service| service.spec.name.as_str())
            .collect()
    }
}

fn check_size(kind: &str, base64: &str, limit: usize) -> Result<(), RequestError> {
    // Estimate the size without decoding. Four characters encode three bytes, and padding can make that an overestimate
    // by up to two.
    if base64.len() / 4 * 3 <= limit + 2 {
        return Ok(());
    }

    Err(invalid_argument(format!(
        "{kind} data must be at most {limit} bytes"
    )))
}

fn already_exists(kind: &str, name: &str) -> RequestError {
    RequestError::rpc(
        RequestErrorKind::AlreadyExists,
        format!("{kind} {name} already exists"),
    )
}

fn check_unused(kind: &str, name: &str, users: &[&str]) -> Result<(), RequestError> {
    if users.is_empty() {
        return Ok(());
    }

    let services = if users.len() == 1 {
        "service"
    } else {
        "services"
    };
    let text = format!(
        "{kind} '{name}' is in use by the following {services}: {}",
        users.join(", ")
    );
    Err(invalid_argument(text))
}

/// Docker's size limit for a secret.
const SECRET_BYTES: usize = 500 * 1024;
/// Docker's size limit for a config.
const CONFIG_BYTES: usize = 1000 * 1024;
