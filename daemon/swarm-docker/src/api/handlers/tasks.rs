//! Handlers for `/tasks`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde::Serializer as _;
use swarm_api::TaskView;
use swarm_state::object::{AttachmentGrant, Task, TaskState};
use swarm_state::{NodeId, ServiceId, State as SwarmState};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::api::filters::Filters;
use crate::api::handlers::nodes;

/// `docker service ps`, `docker node ps`, `docker stack ps`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Response, ApiError> {
    let filter = TaskFilter::new(&app, &params)?;
    if filter.filters.values("runtime").eq(["attachment"]) {
        params.filters(&["runtime"])?;
        return Ok(Json(app.read(attachment_tasks)?).into_response());
    }

    // Each view has a copy of its service's specification and networks, and takes several times as much memory as
    // its JSON. They are therefore encoded one at a time.
    let mut json = Vec::new();
    app.read(|state| {
        let views = state
            .tasks()
            .values()
            .filter(|task| filter.matches(state, task))
            .map(|task| TaskView::new(state, task))
            .chain(filter.members(state));
        serde_json::Serializer::new(&mut json).collect_seq(views)
    })??;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// As in Docker, this is how a manager's clients find the standalone containers of other nodes.
fn attachment_tasks(state: &SwarmState) -> Vec<TaskView> {
    let mut tasks = Vec::new();
    for network in state.networks().values() {
        for attachment in state
            .attachments_in(network.id)
            .filter(|attachment| attachment.is_active())
        {
            tasks.push(TaskView::of_attachment(state, attachment));
        }
    }
    tasks
}

/// `docker inspect` of a task.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<Json<TaskView>, ApiError> {
    let view = app.find(|state| {
        state
            .find_task(&term)
            .map(|task| TaskView::new(state, task))
    })?;
    Ok(Json(view))
}

/// Task list filters, with service and node names resolved to IDs.
struct TaskFilter {
    filters: Filters,
    /// If empty, all services match.
    services: Vec<ServiceId>,
    /// If empty, all nodes match.
    nodes: Vec<NodeId>,
    up_to_date: Option<bool>,
}

impl TaskFilter {
    fn new(app: &AppState, params: &Params) -> Result<Self, ApiError> {
        let filters = params.filters(FILTER_KEYS)?;
        filters.check_values("desired-state", STATE_NAMES)?;

        let services = filters
            .values("service")
            .map(|term| app.find(|state| Ok(state.find_service(term)?.id)))
            .collect::<Result<_, _>>()?;
        let nodes = filters
            .values("node")
            .map(|term| nodes::find(app, term))
            .collect::<Result<_, _>>()?;

        Ok(Self {
            services,
            nodes,
            up_to_date: filters.boolean("_up-to-date")?,
            filters,
        })
    }

    fn matches(&self, state: &SwarmState, task: &Task) -> bool {
        let Self {
            filters,
            services,
            nodes,
            up_to_date,
        } = self;
        let matches_service = services.is_empty() || services.contains(&task.service_id);
        let matches_node =
            nodes.is_empty() || task.node_id.is_some_and(|node| nodes.contains(&node));

        matches_service
            && matches_node
            && filters.prefix("id", task.id.as_str())
            && filters.prefix("name", &task.container_name())
            && filters.exact("desired-state", state.listed_desired_state(task).as_str())
            && filters.exact("runtime", "container")
            && self.matches_labels(state, task)
            && up_to_date.is_none_or(|up_to_date| state.is_up_to_date(task) == up_to_date)
    }

    /// Lists attachments as pseudo-tasks of the selected services, or of all services if only nodes are
    /// selected. They are left out under the `_up-to-date` filter, which clients use to count tasks while
    /// waiting for an update.
    fn members(&self, state: &SwarmState) -> Vec<TaskView> {
        let mut services = self.services.clone();
        if services.is_empty() && !self.nodes.is_empty() {
            services.extend(state.services().values().map(|service| service.id));
        }

        let mut views = Vec::new();
        for service in services.iter().filter_map(|id| state.service(*id)) {
            if self.up_to_date.is_none() && self.filters.labels("label", &service.spec.labels) {
                let members = state.members_of(service);
                let matching = members.filter(|member| self.matches_member(member));
                views.extend(matching.map(|member| TaskView::of_member(state, service, member)));
            }
        }
        views
    }

    fn matches_member(&self, member: &AttachmentGrant) -> bool {
        let filters = &self.filters;
        (self.nodes.is_empty() || self.nodes.contains(&member.node_id))
            && filters.prefix("id", member.id.as_str())
            && filters.prefix("name", &member.name)
            && filters.exact("desired-state", TaskState::Running.as_str())
            && filters.exact("runtime", "container")
    }

    /// Compares the labels of the task's service.
    fn matches_labels(&self, state: &SwarmState, task: &Task) -> bool {
        if self.filters.values("label").next().is_none() {
            return true;
        }

        state
            .service(task.service_id)
            .is_some_and(|service| self.filters.labels("label", &service.spec.labels))
    }
}

const FILTER_KEYS: &[&str] = &[
    "_up-to-date",
    "desired-state",
    "id",
    "label",
    "name",
    "node",
    "runtime",
    "service",
];

const STATE_NAMES: &[&str] = &[
    TaskState::New.as_str(),
    TaskState::Pending.as_str(),
    TaskState::Assigned.as_str(),
    TaskState::Accepted.as_str(),
    TaskState::Preparing.as_str(),
    TaskState::Ready.as_str(),
    TaskState::Starting.as_str(),
    TaskState::Running.as_str(),
    TaskState::Complete.as_str(),
    TaskState::Shutdown.as_str(),
    TaskState::Failed.as_str(),
    TaskState::Rejected.as_str(),
    TaskState::Remove.as_str(),
    TaskState::Orphaned.as_str(),
];
