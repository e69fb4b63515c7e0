//! `swarm-bin service create`

use swarm_api::CreateResponse;
use swarm_state::spec::{
    ContainerSpec, DnsConfig, EndpointMode, EndpointSpec, GlobalMode, NetworkTarget, Placement,
    ReplicatedJobMode, ResourceLimits, Resources, ServiceMode, ServiceSpec, TaskSpec,
};

use super::service_options::{NetworkOption, ServiceOptions};
use super::spec::{labels, parse_ports};
use super::{ClientError, print_warnings, wait};
use crate::api::Client;
use crate::out;

/// Creates a service
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  swarm-bin service create --name web --replicas 2 -p 8080:8080 huyinghuan/helloworld:latest
  swarm-bin service create --name job --network backend host:///usr/bin/sleep 3600
  swarm-bin service create --name web --network app --attachable -p 8080:80      # no tasks, only members

Container images need Docker or Podman on the node, whereas host:///path/to/binary and the built-in HTTP server `hello` do
not. A service without an image runs no tasks. Instead, it balances load across the attachments that join it, such as
Podman, Nomad or containerd containers.")]
pub struct CreateArgs {
    /// Name of the service [default: the daemon chooses one]
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Runs a fixed number of tasks (`replicated`) or one per node (`global`); jobs run to completion
    #[arg(long, value_enum, default_value_t = Mode::Replicated, requires = "image")]
    mode: Mode,
    /// Number of tasks [default: 1]
    #[arg(long, requires = "image")]
    replicas: Option<u64>,
    /// Publishes a port or a range of ports on every node
    #[arg(short, long = "publish", value_name = "PUBLISHED:TARGET[/PROTOCOL]")]
    publish: Vec<String>,
    /// Attaches the service to an overlay network; use name=NETWORK,alias=ALIAS to add a DNS alias
    #[arg(long = "network", value_name = "NETWORK", value_parser = NetworkOption::parse)]
    networks: Vec<NetworkOption>,
    /// Sets an environment variable
    #[arg(short, long = "env", value_name = "KEY=VALUE", requires = "image")]
    env: Vec<String>,
    /// Host name of the tasks
    #[arg(long, requires = "image")]
    hostname: Option<String>,
    /// Placement constraint, such as node.role==worker
    #[arg(long = "constraint", value_name = "EXPRESSION", requires = "image")]
    constraints: Vec<String>,
    /// Adds a label
    #[arg(short, long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    options: ServiceOptions,
    /// Returns without waiting for the tasks
    #[arg(short, long)]
    detach: bool,
    /// Allows containers and other attachments to join the service
    #[arg(long, requires = "networks")]
    attachable: bool,
    /// Image to run
    #[arg(required_unless_present = "attachable")]
    image: Option<String>,
    /// Arguments for the program
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
enum Mode {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl CreateArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), ClientError> {
        let mut networks = Vec::new();
        for network in &self.networks {
            networks.push(network.resolve(client).await?);
        }

        let spec = self.spec(&networks)?;
        let created: CreateResponse = client.post_as("/services/create", &spec).await?;
        print_warnings(&created.warnings);
        let id = &created.id;
        out::line(id);

        // A service without an image has no tasks to wait for.
        if !self.detach && self.image.is_some() {
            wait::until_converged(client, id).await?;
        }
        Ok(())
    }

    /// The service specification for the API.
    fn spec(&self, networks: &[NetworkTarget]) -> Result<ServiceSpec, ClientError> {
        let ports = self
            .publish
            .iter()
            .map(|text| parse_ports(text))
            .collect::<Result<Vec<_>, _>>()?
            .concat();

        let mode = match self.mode {
            Mode::Replicated if self.image.is_none() => ServiceMode::replicated(0),
            Mode::Replicated => ServiceMode::replicated(self.replicas.unwrap_or(1)),
            Mode::ReplicatedJob => {
                let replicas = self.replicas.unwrap_or(1);
                ServiceMode::ReplicatedJob(ReplicatedJobMode {
                    max_concurrent: Some(replicas),
                    total_completions: Some(replicas),
                    ..ReplicatedJobMode::default()
                })
            }
            Mode::Global | Mode::GlobalJob if self.replicas.is_some() => {
                let service = "--replicas".to_owned();
                return Err(ClientError::NotReplicated { service });
            }
            Mode::Global => ServiceMode::Global(GlobalMode::default()),
            Mode::GlobalJob => ServiceMode::GlobalJob(GlobalMode::default()),
        };

        let mut labels = labels(&self.labels);
        if self.attachable {
            labels.insert(ServiceSpec::ATTACHABLE_LABEL.to_owned(), "true".to_owned());
        }

        // The empty sections are those that the Docker CLI sends.
        let mut container = ContainerSpec::default();
        container.image = self.image.clone().unwrap_or_default();
        container.args = self.args.clone();
        container.env = self.env.clone();
        container.hostname = self.hostname.clone().unwrap_or_default();
        container.init = Some(false);
        container.dns_config = Some(DnsConfig::default());

        let mut resources = Resources::default();
        resources.limits = Some(ResourceLimits::default());
        resources.reservations = Some(ResourceLimits::default());
        let mut placement = Placement::default();
        placement.constraints = self.constraints.clone();

        let mut task_spec = TaskSpec::default();
        task_spec.container_spec = Some(container);
        task_spec.resources = Some(resources);
        task_spec.placement = Some(placement);
        task_spec.networks = networks.to_vec();

        let mut spec = ServiceSpec {
            name: self.name.clone(),
            labels,
            task_template: task_spec,
            mode,
            endpoint_spec: Some(EndpointSpec {
                mode: Some(EndpointMode::Vip),
                ports,
                ..EndpointSpec::default()
            }),
            ..ServiceSpec::default()
        };

        self.options.apply(&mut spec);
        Ok(spec)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::{from_value, json};

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        create: CreateArgs,
    }

    #[test]
    fn options_are_part_of_the_specification() {
        let line = "create --mode replicated --replicas 2 --name helloworld -p 8080:8080 --endpoint-mode vip hello -x y";
        let spec = CommandLine::parse_from(line.split(' '))
            .create
            .spec(&[from_value(json!({"Target": "n1"})).unwrap()])
            .unwrap();
        let spec = json!(spec);
        assert_eq!(spec["Name"], "helloworld");
        assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 2);
        assert_eq!(spec["EndpointSpec"]["Ports"][0]["PublishedPort"], 8080);
        assert_eq!(
            spec["TaskTemplate"]["ContainerSpec"]["Args"],
            json!(["-x", "y"])
        );
        assert_eq!(spec["TaskTemplate"]["Networks"][0]["Target"], "n1");
    }
}
