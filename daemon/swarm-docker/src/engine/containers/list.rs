//! Lists of containers.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use swarm_api::{ContainerSummary, DiskUsage};
use swarm_node::unstable::OwnTask;
use swarm_state::spec::ImageReference;

use super::additions::Additions;
use super::process;
use super::usage::add_summaries;
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::Params;
use crate::api::filters::Filters;
use crate::engine::kind::{self, is_hidden};
use crate::engine::lookup::is_default_hostname;
use crate::engine::{network_lookup, read_json, with_params};

/// `docker ps`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
    request: Request,
) -> Result<Json<Vec<ContainerSummary>>, ApiError> {
    let filters = params.filters(&[OWN_FILTERS, COMMON_FILTERS, ENGINE_FILTERS].concat())?;
    filters.check_values("health", &["starting", "healthy", "unhealthy", "none"])?;
    let is_task = filters.boolean("is-task")?;
    let ports = PortFilter::parse_all(&filters)?;
    let limit = params.text("limit").parse::<u32>().ok();
    let limit = limit.filter(|limit| *limit > 0).map(|limit| limit as usize);

    // As in Docker, `--last` and a status filter imply `--all`.
    let with_ended = params.flag("all") || limit.is_some() || filters.has("status");

    let network_ids = network_ids(&app, &filters).await;
    let complete = |additions: &Additions<'_>, mut all: Vec<ContainerSummary>| {
        for container in &mut all {
            additions.add_to_summary(container);
        }
        all.retain(|container| matches_own(&filters, is_task, &network_ids, container));
        // As in Docker, it is enough for either `expose` or `publish` to match.
        all.retain(|container| {
            ports.is_empty() || ports.iter().any(|port| port.matches(container))
        });
        all
    };

    // We hide and filter some of the engine's containers, so we ask for more than the limit, and then for all if too
    // few are left.
    let mut engine_limit = limit.map(|limit| 2 * (limit + 1));
    let (parts, _) = request.into_parts();
    let (additions, mut all) = loop {
        let mut listed: Vec<ContainerSummary> = Vec::new();
        if let Some(engine) = app.engine() {
            let number = engine_limit.map(|limit| limit.to_string());
            let changes = [
                ("all", if with_ended { "1" } else { "" }),
                ("limit", &number.unwrap_or_default()),
                ("filters", &filters.to_json_without(OWN_FILTERS)),
            ];
            let request = Request::from_parts(parts.clone(), Body::empty());
            listed = read_json(engine.forward(with_params(request, &changes)).await?).await?;
            crate::engine::attached::until_observed(&app).await;
        }

        let is_complete = engine_limit.is_none_or(|limit| listed.len() < limit);
        listed.retain(|container| !is_hidden(&app, container));
        let additions = Additions::new(&app, None);
        let all = complete(&additions, listed);
        if is_complete || Some(all.len()) >= limit {
            break (additions, all);
        }
        engine_limit = None;
    };

    let processes = additions.tasks().filter(|task| {
        task.is_process && (with_ended || !task.task.has_ended()) && matches_process(&filters, task)
    });
    all.extend(complete(
        &additions,
        processes.map(process::summary).collect(),
    ));

    all.sort_by_key(|container| Reverse(container.created));
    all.truncate(limit.unwrap_or(usize::MAX));
    Ok(Json(all))
}

/// `docker system df`.
pub(crate) async fn disk_usage(
    State(app): State<AppState>,
    request: Request,
) -> Result<Json<DiskUsage>, ApiError> {
    let mut usage = match app.engine() {
        Some(engine) => read_json(engine.forward(request).await?).await?,
        None => DiskUsage::default(),
    };

    // API 1.52 moved the list, so check both places.
    usage.containers.retain(|item| !is_hidden(&app, item));
    if let Some(summary) = &mut usage.container_usage {
        summary.items.retain(|item| !is_hidden(&app, item));
    }
    add_summaries(&mut usage);
    Ok(Json(usage))
}

fn matches_process(filters: &Filters, own: &OwnTask) -> bool {
    let name = own.task.container_name();
    let image = ImageReference::parse(process::image(own)).short_name();
    let exit_code = own.task.has_ended().then_some(own.container.exit_code);

    // Docker's container names start with a slash, so filters such as `^/web` have to match too.
    (filters.substring("name", &name) || filters.substring("name", &format!("/{name}")))
        && filters.any_value("id", |wanted| {
            own.container.id.starts_with(wanted) || is_default_hostname(&own.task, wanted)
        })
        && filters.labels("label", &own.labels)
        && filters.exact("status", process::state(own))
        && filters.any_value("exited", |wanted| {
            exit_code.is_some_and(|code| wanted == code.to_string())
        })
        && filters.any_value("ancestor", |wanted| {
            ImageReference::parse(wanted).short_name() == image
        })
        && !ENGINE_FILTERS.iter().any(|key| filters.has(key))
}

/// The values of the filter `network` that are not names, and therefore select by ID.
async fn network_ids<'f>(app: &AppState, filters: &'f Filters) -> Vec<&'f str> {
    let mut ids = Vec::new();
    for term in filters.values("network") {
        if !network_lookup::may_be_name(app, term).await {
            ids.push(term);
        }
    }
    ids
}

fn matches_own(
    filters: &Filters,
    is_task: Option<bool>,
    network_ids: &[&str],
    container: &ContainerSummary,
) -> bool {
    let status = &container.status;

    // The status ends in `(healthy)`, `(unhealthy)` or `(health: starting)`. Check `unhealthy` first, because it also
    // ends in `healthy`.
    let health = ["unhealthy", "healthy", "starting"]
        .into_iter()
        .find(|word| status.ends_with(&format!("{word})")));

    is_task.is_none_or(|wanted| wanted == kind::is_task(container))
        && filters.exact("health", health.unwrap_or("none"))
        && filters.any_value("network", |term| {
            container
                .network_settings
                .networks
                .iter()
                .any(|(name, endpoint)| {
                    name == term
                        || (network_ids.contains(&term) && endpoint.network_id.starts_with(term))
                })
        })
}

/// A value of the filter `expose` or `publish`.
struct PortFilter {
    /// Whether to compare the port of the host rather than the container's.
    is_public: bool,
    numbers: RangeInclusive<u16>,
    protocol: String,
}

impl PortFilter {
    fn parse_all(filters: &Filters) -> Result<Vec<Self>, ApiError> {
        let mut all = Vec::new();
        for (key, is_public) in [("expose", false), ("publish", true)] {
            for text in filters.values(key) {
                let Some(filter) = Self::parse(is_public, text) else {
                    return Err(ApiError::bad_request(format!(
                        "invalid filter '{key}={}': use a port or a range, such as 80 or 8000-8080/udp",
                        truncated(text)
                    )));
                };
                all.push(filter);
            }
        }
        Ok(all)
    }

    fn parse(is_public: bool, text: &str) -> Option<Self> {
        let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;

        (first <= last).then(|| Self {
            is_public,
            numbers: first..=last,
            protocol: protocol.to_owned(),
        })
    }

    fn matches(&self, container: &ContainerSummary) -> bool {
        container.ports.iter().any(|port| {
            let number = if self.is_public {
                port.public_port
            } else {
                Some(port.private_port)
            };
            port.protocol.eq_ignore_ascii_case(&self.protocol)
                && number.is_some_and(|number| self.numbers.contains(&number))
        })
    }
}

/// Filters that we apply ourselves, because the engine lacks the data.
const OWN_FILTERS: &[&str] = &["expose", "health", "is-task", "network", "publish"];
/// Filters that the engine applies to its containers and that we apply to process tasks.
const COMMON_FILTERS: &[&str] = &["ancestor", "exited", "id", "label", "name", "status"];
/// Filters that only the engine understands, and that never match a process task.
const ENGINE_FILTERS: &[&str] = &["annotation", "before", "isolation", "since", "volume"];

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_port_filter_has_a_range_and_a_protocol() {
        let container = json!({"Ports": [{"PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"}]});
        let container = from_value(container).unwrap();
        for (text, expected) in [
            ("80", Some(true)),
            ("70-80/tcp", Some(true)),
            ("80/udp", Some(false)),
            ("8080", Some(false)),
            ("8080:80", None),
            ("80-70", None),
        ] {
            let filter = PortFilter::parse(false, text);
            let found = filter.map(|filter| filter.matches(&container));
            assert_eq!(found, expected, "{text}");
        }
    }
}
