//! The calls to Docker. All of them can be repeated, and none touches a container without our label.

use std::{collections::HashMap, path::PathBuf};

use bollard::{
    Docker,
    errors::Error,
    models::{
        ContainerCreateBody, ContainerInspectResponse, ContainerState, ContainerStateStatusEnum,
    },
    query_parameters::{
        CreateContainerOptionsBuilder, CreateImageOptionsBuilder, InspectImageOptions,
        ListContainersOptionsBuilder, RemoveContainerOptionsBuilder,
    },
};
use futures_util::TryStreamExt;

use crate::{Result, plan::Spec};

const LABEL: &str = "docker-agent.workload";

pub(crate) struct Engine(Docker);

/// Records on a container what it was created for, so that the agent needs no state of its own.
pub(crate) fn labels(name: &str, spec: &Spec) -> HashMap<String, String> {
    let workload = serde_json::to_string(&(name, spec)).expect("these are only strings");
    HashMap::from([(LABEL.to_owned(), workload)])
}

impl Engine {
    pub(crate) async fn connect() -> Result<Self> {
        let docker = Docker::connect_with_unix_defaults()?;
        Ok(Self(docker.negotiate_version().await?))
    }

    /// What the [`labels`] of our containers say, whether or not they run.
    pub(crate) async fn workloads(&self) -> Result<Vec<(String, Spec)>> {
        let options = ListContainersOptionsBuilder::new().all(true).build();

        let mut workloads = Vec::new();
        for container in self.0.list_containers(Some(options)).await? {
            if let Some(label) = container.labels.unwrap_or_default().get(LABEL) {
                workloads.push(serde_json::from_str(label)?);
            }
        }
        Ok(workloads)
    }

    /// Creates the container unless it exists, and starts it unless it runs.
    pub(crate) async fn run(&self, name: &str, body: ContainerCreateBody) -> Result<()> {
        match self.state(name).await? {
            Some(state) if state.running == Some(true) => return Ok(()),
            Some(_) => {}
            None => {
                self.pull(body.image.as_deref().ok_or("no image")?).await?;
                let options = CreateContainerOptionsBuilder::new().name(name).build();
                self.0.create_container(Some(options), body).await?;
            }
        }
        self.0.start_container(name, None).await?;
        Ok(())
    }

    /// The container's ID, if it exists.
    pub(crate) async fn id(&self, name: &str) -> Result<Option<String>> {
        Ok(self.inspect(name).await?.and_then(|container| container.id))
    }

    /// The path of the container's network namespace, while it runs.
    pub(crate) async fn netns(&self, name: &str) -> Result<Option<PathBuf>> {
        match self.state(name).await?.and_then(|state| state.pid) {
            None | Some(0) => Ok(None),
            Some(pid) => Ok(Some(format!("/proc/{pid}/ns/net").into())),
        }
    }

    pub(crate) async fn has_run(&self, name: &str) -> Result<bool> {
        let state = self.state(name).await?;
        Ok(state.is_some_and(|state| state.status != Some(ContainerStateStatusEnum::CREATED)))
    }

    pub(crate) async fn stop(&self, name: &str) -> Result<()> {
        if self.state(name).await?.is_some() {
            self.0.stop_container(name, None).await?;
        }
        Ok(())
    }

    /// Removes the container with its anonymous volumes.
    pub(crate) async fn remove(&self, name: &str) -> Result<()> {
        if self.state(name).await?.is_some() {
            let options = RemoveContainerOptionsBuilder::new().force(true).v(true);
            self.0.remove_container(name, Some(options.build())).await?;
        }
        Ok(())
    }

    async fn state(&self, name: &str) -> Result<Option<ContainerState>> {
        Ok(self
            .inspect(name)
            .await?
            .and_then(|container| container.state))
    }

    /// `None` unless we have a container with this name.
    async fn inspect(&self, name: &str) -> Result<Option<ContainerInspectResponse>> {
        let container = match self.0.inspect_container(name, None).await {
            Err(Error::DockerResponseServerError {
                status_code: 404, ..
            }) => return Ok(None),
            result => result?,
        };

        // The engine also takes a name such as `db` for the beginning of an ID.
        let has_name = container.name == Some(format!("/{name}"));
        let labels = container
            .config
            .as_ref()
            .and_then(|config| config.labels.as_ref());
        let has_label = labels.is_some_and(|labels| labels.contains_key(LABEL));
        Ok((has_name && has_label).then_some(container))
    }

    async fn pull(&self, image: &str) -> Result<()> {
        if self
            .0
            .inspect_image(image, None::<InspectImageOptions>)
            .await
            .is_ok()
        {
            return Ok(());
        }

        // Without a tag or a digest, the engine would pull every tag.
        let mut options = CreateImageOptionsBuilder::new().from_image(image);
        if !image.rsplit('/').next().unwrap_or(image).contains(':') {
            options = options.tag("latest");
        }

        tracing::info!(image, "pulling");
        let progress = self.0.create_image(Some(options.build()), None, None);
        Ok(progress.try_for_each(async |_| Ok(())).await?)
    }
}
