//! `swarm-bin service …`

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::Value;
use swarm_api::{NodeView, ServiceView, TaskView, UpdateResponse};
use swarm_state::spec::{PublishMode, ServiceMode};

use super::create::CreateArgs;
use super::logs::LogsArgs;
use super::lookup::{find, get_service};
use super::update::{Changes, UpdateArgs};
use super::{ClientError, ListArgs, ago::ago, capitalized, short_id, wait};
use crate::api::{Client, encode, with_own_commands};
use crate::table::Table;
use crate::{clock, out};

/// Manages services
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ServiceCommand {
    /// Creates a service
    Create(CreateArgs),
    /// Lists the services
    Ls {
        /// The filters and the format of the output.
        #[command(flatten)]
        list: ListArgs,
    },
    /// Lists the tasks and attached members of services
    Ps {
        /// IDs or names
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
        /// Shows full IDs
        #[arg(long)]
        no_trunc: bool,
        /// The filters and the format of the output.
        #[command(flatten)]
        list: ListArgs,
    },
    /// Shows all details of services
    Inspect {
        /// IDs or names
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Updates a service
    Update(UpdateArgs),
    /// Reverts the last update, without waiting for the tasks
    Rollback {
        /// ID or name
        service: String,
        /// Accepted for compatibility with `docker`: this command never waits
        #[arg(short, long, hide = true)]
        detach: bool,
    },
    /// Sets a service's number of replicas, or a job's number of completions
    #[command(after_help = "\
Example:
  swarm-bin service scale web=3 api=5")]
    Scale {
        /// Service and number of tasks
        #[arg(required = true, value_name = "SERVICE=REPLICAS")]
        scales: Vec<String>,
        /// Returns without waiting for the tasks
        #[arg(short, long)]
        detach: bool,
    },
    /// Removes services and their tasks
    Rm {
        /// IDs or names
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Shows the output of a service's tasks
    Logs(LogsArgs),
}

impl ServiceCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Create(args) => args.run(&client).await?,
            Self::Logs(args) => args.run(&client).await?,
            Self::Ls { list } => {
                let path = format!("/services?status=true&{}", list.query(&[]));
                let services: Vec<ServiceView> = client.get_as(&path).await?;
                list.print(&services, &service_table(&services))?;
            }
            Self::Ps {
                services,
                no_trunc,
                list,
            } => {
                let mut ids = Vec::new();
                for service in &services {
                    ids.push(find(&client, service).await?.id);
                }
                ps(&client, "service", &ids, no_trunc, &list).await?;
            }
            Self::Inspect { services } => {
                let mut objects = Vec::new();
                for service in services {
                    objects.push(get_service(&client, &service, "?insertDefaults=true").await?);
                }
                out::json(&Value::Array(objects));
            }
            Self::Update(args) => args.run(&client).await?,
            Self::Rollback { service, .. } => rollback(&client, &service).await?,
            Self::Scale { scales, detach } => scale(&client, &scales, detach).await?,
            Self::Rm { services } => {
                for service in services {
                    let path = format!("/services/{}", encode(&service));
                    client.delete(&path).await?;
                    out::line(service);
                }
            }
        }

        Ok(())
    }
}

async fn rollback(client: &Client, service: &str) -> Result<(), ClientError> {
    let found = find(client, service).await?;

    // The update endpoint requires a spec in the body, even though a rollback uses the previous one.
    let spec = found.spec;

    let id = &found.id;
    let version = found.version.index;
    let path = format!("/services/{id}/update?version={version}&rollback=previous");
    let updated: UpdateResponse = client.post_as(&path, &spec).await?;
    super::print_warnings(&updated.warnings);

    out::line(service);
    Ok(())
}

async fn scale(client: &Client, arguments: &[String], detach: bool) -> Result<(), ClientError> {
    // An invalid argument must fail before any service is changed.
    let scales = arguments
        .iter()
        .map(|text| parse_scale(text))
        .collect::<Result<Vec<_>, _>>()?;

    for (service, replicas) in &scales {
        Changes::replicas(*replicas).apply(client, service).await?;
        out::line(format_args!("{service} scaled to {replicas}"));
    }

    if !detach {
        for (service, _) in &scales {
            wait::until_converged(client, service).await?;
        }
    }
    Ok(())
}

/// Parses `SERVICE=REPLICAS`.
fn parse_scale(text: &str) -> Result<(&str, u64), ClientError> {
    let scale = text
        .split_once('=')
        .and_then(|(service, count)| Some((service, count.parse().ok()?)));
    scale.ok_or_else(|| ClientError::Scale {
        text: text.to_owned(),
    })
}

/// Lists the tasks and members of the given services or nodes. `key` is either `service` or `node`.
pub(super) async fn ps(
    client: &Client,
    key: &str,
    values: &[String],
    no_trunc: bool,
    list: &ListArgs,
) -> Result<(), ClientError> {
    let selection: Vec<_> = values.iter().map(|value| (key, value.as_str())).collect();
    let answer: Vec<TaskView> = client
        .get_as(&format!("/tasks?{}", list.query(&selection)))
        .await?;

    // The names of services and nodes, by ID.
    let mut names = BTreeMap::new();
    for service in client.get_as::<Vec<ServiceView>>("/services").await? {
        names.insert(service.id, service.spec.name);
    }
    for node in client.get_as::<Vec<NodeView>>("/nodes").await? {
        names.insert(node.id, node.description.hostname);
    }

    // Sort by service and slot. The sort is stable, so the newest task in each slot stays first.
    let mut tasks = answer.clone();
    tasks.sort_by_key(|task| Reverse(task.created_at));
    tasks.sort_by_key(|task| {
        // The tasks of a global service have no slot number, and belong to a node instead.
        let slot = task.slot;
        let node = if slot == 0 { &task.node_id } else { "" };
        (task.service_id.clone(), slot, node.to_owned())
    });

    let table = task_table(
        &tasks,
        no_trunc,
        |id| names.get(id).map_or(id, String::as_str).to_owned(),
        clock::unix_seconds(),
    );
    list.print(&answer, &table)
}

fn service_table(services: &[ServiceView]) -> Table<6> {
    let mut table = Table::new(["ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS"]);
    let mut services = services.to_vec();
    services.sort_by_key(|service| service.spec.name.clone());

    for service in &services {
        table.row([
            short_id(&service.id).to_owned(),
            service.spec.name.clone(),
            service.spec.mode.as_str().to_owned(),
            replicas(service),
            without_digest(service.spec.task_template.image()).to_owned(),
            ingress_ports(service),
        ]);
    }
    table
}

fn replicas(service: &ServiceView) -> String {
    let status = service.service_status.clone().unwrap_or_default();
    let counts = format!("{}/{}", status.running_tasks, status.desired_tasks);
    let of_job = |total| format!("{counts} ({}/{total} completed)", status.completed_tasks);

    let placement = service.spec.task_template.placement.as_ref();
    let max = placement.map_or(0, |placement| placement.max_replicas);
    match &service.spec.mode {
        ServiceMode::ReplicatedJob(job) => of_job(job.total_completions.unwrap_or(0)),
        ServiceMode::GlobalJob(_) => of_job(status.desired_tasks + status.completed_tasks),
        ServiceMode::Replicated(_) if max > 0 => format!("{counts} (max {max} per node)"),
        ServiceMode::Replicated(_) | ServiceMode::Global(_) => counts,
    }
}

fn without_digest(image: &str) -> &str {
    image.split_once("@sha256:").map_or(image, |(name, _)| name)
}

/// Formats the routing mesh ports, merging consecutive ones as in `*:80-81->8080-8081/tcp`. Host-mode ports
/// are shown per task instead.
fn ingress_ports(service: &ServiceView) -> String {
    let mut ports: Vec<(&str, u64, u64)> = service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.mode() != PublishMode::Host)
        .map(|port| {
            (
                port.protocol().as_str(),
                port.published_port.into(),
                port.target_port.into(),
            )
        })
        .collect();
    ports.sort_unstable();

    let mut ranges: Vec<PublishedRange<'_>> = Vec::new();
    for (protocol, published, target) in ports {
        if let Some(range) = ranges.last_mut()
            && range.continues_with(protocol, published, target)
        {
            range.published[1] = published;
            range.targets[1] = target;
        } else {
            ranges.push(PublishedRange {
                protocol,
                published: [published; 2],
                targets: [target; 2],
            });
        }
    }

    let ranges = ranges.into_iter().map(|range| {
        let published = port_range(range.published);
        let targets = port_range(range.targets);
        format!("*:{published}->{targets}/{}", range.protocol)
    });
    ranges.collect::<Vec<_>>().join(", ")
}

/// Consecutive published ports and their targets, each as `[first, last]`.
struct PublishedRange<'a> {
    protocol: &'a str,
    published: [u64; 2],
    targets: [u64; 2],
}

impl PublishedRange<'_> {
    fn continues_with(&self, protocol: &str, published: u64, target: u64) -> bool {
        let [first_published, last_published] = self.published;
        let [first_target, last_target] = self.targets;

        // In a range, the target either stays the same or rises with the published port.
        let is_same_target = target == first_target && target == last_target;
        let is_rising = target.checked_sub(first_target) == published.checked_sub(first_published)
            && target == last_target + 1;
        self.protocol == protocol
            && published == last_published + 1
            && (is_same_target || is_rising)
    }
}

fn port_range([first, last]: [u64; 2]) -> String {
    if first == last {
        return first.to_string();
    }
    format!("{first}-{last}")
}

fn host_ports(task: &TaskView) -> String {
    let ports = task.status.port_status.ports.iter().map(|port| {
        let published = port.published_port;
        let target = port.target_port;
        format!("*:{published}->{target}/{}", port.protocol())
    });
    ports.collect::<Vec<_>>().join(",")
}

fn task_table(
    tasks: &[TaskView],
    no_trunc: bool,
    name: impl Fn(&str) -> String,
    now: u64,
) -> Table<8> {
    let header = [
        "ID",
        "NAME",
        "IMAGE",
        "NODE",
        "DESIRED STATE",
        "CURRENT STATE",
        "ERROR",
        "PORTS",
    ];
    let mut table = Table::new(header);

    let mut previous = String::new();
    for task in tasks {
        let service = name(&task.service_id);
        let attachment = task.labels.get("attachment").map_or("", String::as_str);
        let task_name = match task.slot {
            0 if !attachment.is_empty() => attachment.to_owned(),
            0 => format!("{service}.{}", task.node_id),
            slot => format!("{service}.{slot}"),
        };

        // Earlier tasks of the same slot are indented below the newest one.
        let indented = if task_name == previous && attachment.is_empty() {
            format!(" \\_ {task_name}")
        } else {
            task_name.clone()
        };
        previous = task_name;

        let mut id = task.id.as_str();
        let mut image = task.spec.image();
        if !no_trunc {
            id = short_id(id);
            image = without_digest(image);
        }

        let state = capitalized(task.status.state.as_str());
        let age = ago(task.status.timestamp, now);
        let mut error = with_own_commands(&task.status.err);
        if !error.is_empty() {
            error = format!("\"{error}\"");
        }

        table.row([
            id.to_owned(),
            indented,
            image.to_owned(),
            name(&task.node_id),
            capitalized(task.desired_state.as_str()),
            format!("{state} {age}"),
            error,
            host_ports(task),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn ports_with_the_same_target_do_not_merge_with_rising_ones() {
        let ports = [(80, 8080), (81, 8080), (82, 8081), (83, 8082)].map(|(published, target)| {
            json!({"Protocol": "tcp", "PublishedPort": published, "TargetPort": target})
        });
        assert_eq!(
            ingress_ports(&from_value(json!({"Endpoint": {"Ports": ports}})).unwrap()),
            "*:80-81->8080/tcp, *:82-83->8081-8082/tcp"
        );
    }

    #[test]
    fn services_and_tasks_are_listed_as_docker_does() {
        let services = json!([{
            "ID": "trsijjxxivbaus0h3gu8k5l1r",
            "Spec": {"Name": "helloworld", "Mode": {"Replicated": {"Replicas": 2}},
                     "TaskTemplate": {"ContainerSpec": {"Image": "huyinghuan/helloworld:latest"}}},
            "Endpoint": {"Ports": [{"Protocol": "tcp", "TargetPort": 8080, "PublishedPort": 8080}]},
            "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 2},
        }]);
        let expected = "\
ID             NAME         MODE         REPLICAS   IMAGE                          PORTS
trsijjxxivba   helloworld   replicated   2/2        huyinghuan/helloworld:latest   *:8080->8080/tcp";
        let services: Vec<ServiceView> = from_value(services).unwrap();
        assert_eq!(service_table(&services).render(), expected);

        let tasks = [
            task("dedc9rv1fqukntj2", "running", "running"),
            task("ul545gci85ujr6l4", "failed", "shutdown"),
        ]
        .map(|task| from_value(task).unwrap());
        let expected = "\
ID             NAME        IMAGE   NODE   DESIRED STATE   CURRENT STATE            ERROR   PORTS
dedc9rv1fquk   web.1       hello   node   Running         Running 16 seconds ago
ul545gci85uj    \\_ web.1   hello   node   Shutdown        Failed 16 seconds ago";
        let names = BTreeMap::from([("s", "web"), ("n", "node")]);
        assert_eq!(
            task_table(&tasks, false, |id| names[id].to_owned(), 16).render(),
            expected
        );
    }

    fn task(id: &str, state: &str, desired_state: &str) -> Value {
        json!({"ID": id, "ServiceID": "s", "NodeID": "n", "Slot": 1, "DesiredState": desired_state,
               "Spec": {"ContainerSpec": {"Image": "hello"}},
               "Status": {"State": state, "Timestamp": "1970-01-01T00:00:00Z"}})
    }
}
