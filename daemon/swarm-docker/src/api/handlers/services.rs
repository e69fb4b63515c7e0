//! Handlers for `/services`.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use swarm_api::{
    CreateResponse, ServiceView, UpdateResponse, move_networks_into_template, without_fixed_values,
};
use swarm_state::object::Service;
use swarm_state::spec::{RegistryAuth, ServiceSpec, TaskSpec};
use swarm_state::{Operation, Reply, ServiceId};

use crate::api::app::{AppState, warning};
use crate::api::error::{ApiError, truncated};
use crate::api::extract::{Params, Spec};
use crate::api::handlers::networks;
use crate::api::own_image;
use crate::api::schema::with_newer_fields;
use crate::api::validate::check_service;
use crate::api::version::ApiVersion;

/// `docker service ls`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<ServiceView>>, ApiError> {
    let filters = params.filters(&["id", "label", "mode", "name", "runtime"])?;
    filters.check_values(
        "mode",
        &["replicated", "global", "replicated-job", "global-job"],
    )?;
    let with_status = params.flag("status");

    let services = app.read(|state| {
        let matching = state.services().values().filter(|service| {
            filters.prefix("id", service.id.as_str())
                && filters.prefix("name", &service.spec.name)
                // The API's filter values have hyphens where the names of the modes have spaces.
                && filters.exact("mode", &service.spec.mode.as_str().replace(' ', "-"))
                && filters.exact("runtime", "container")
                && filters.labels("label", &service.spec.labels)
        });
        let views = matching.map(|service| {
            let view = ServiceView::new(service);
            if with_status {
                view.with_status(state, service)
            } else {
                view
            }
        });
        views.collect()
    })?;

    Ok(Json(services))
}

/// `docker service inspect`.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<Json<ServiceView>, ApiError> {
    let mut view = app.find(|state| state.find_service(&term).map(ServiceView::new))?;
    if params.flag("insertDefaults") {
        view = view.with_defaults();
    }
    Ok(Json(view))
}

/// `docker service create`.
pub(crate) async fn create(
    State(app): State<AppState>,
    headers: HeaderMap,
    Spec(mut spec): Spec<ServiceSpec>,
) -> Result<(StatusCode, Json<CreateResponse>), ApiError> {
    let id = ServiceId::from_random(rand::random());
    if spec.name.is_empty() {
        spec.name = format!("service_{:.12}", id.as_str()); // Docker, too, invents a name
    }

    spec.registry_auth = registry_auth(&headers)?;
    let mut spec = Box::new(normalise(&app, spec)?);
    own_image::qualify(&app, &mut spec).await;
    let rejection = rejection_warning(&app, &spec);

    let reply = app.propose(Operation::CreateService { id, spec }).await?;
    let response = CreateResponse {
        id: id.to_string(),
        warnings: warnings(reply, rejection),
        ..CreateResponse::default()
    };
    Ok((StatusCode::CREATED, Json(response)))
}

/// `docker service update`, `scale`, `rollback`.
pub(crate) async fn update(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
    headers: HeaderMap,
    client: Option<Extension<ApiVersion>>,
    Spec(mut spec): Spec<ServiceSpec>,
) -> Result<Json<UpdateResponse>, ApiError> {
    let version = params.version("service")?;
    let rollback = is_rollback(params.text("rollback"))?;

    let service = app.find(|state| state.find_service(&term).cloned())?;
    let id = service.id;

    // An older client drops the fields that it does not know, which must not reset them.
    if let Some(Extension(client)) = client {
        spec = with_newer_fields(&spec, &service.spec, client)?;
    }
    let stored_auth = stored_registry_auth(&service, params.text("registryAuthFrom"))?;
    spec.registry_auth = registry_auth(&headers)?.or(stored_auth);
    let mut spec = Box::new(normalise(&app, spec)?);
    swarm_state::reconcile::keep_migrated(&service.spec, &mut spec);

    // Another name replaces all tasks, which scaling a service must not do.
    let (old, new) = (&service.spec.task_template, &spec.task_template);
    if old.image() != new.image() || old.force_update != new.force_update {
        own_image::qualify(&app, &mut spec).await;
    }

    // A rollback ignores the specification in the request.
    let rejection = if rollback {
        None
    } else {
        rejection_warning(&app, &spec)
    };

    let reply = app
        .propose(Operation::UpdateService {
            id,
            version,
            spec,
            rollback,
        })
        .await?;
    Ok(Json(UpdateResponse {
        warnings: warnings(reply, rejection),
        ..UpdateResponse::default()
    }))
}

/// `docker service rm`.
pub(crate) async fn remove(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<StatusCode, ApiError> {
    let id = app.find(|state| Ok(state.find_service(&term)?.id))?;
    app.propose(Operation::RemoveService { id }).await?;
    Ok(StatusCode::OK)
}

/// Parses the query parameter `rollback`. Docker CLI 29 sends `none` with every other update.
fn is_rollback(option: &str) -> Result<bool, ApiError> {
    match option {
        "" | "none" => Ok(false),
        "previous" => Ok(true),
        other => {
            let text = format!("unrecognized rollback option {}", truncated(other));
            Err(ApiError::bad_request(text))
        }
    }
}

/// Why nodes will reject the tasks of a service, or which option they will not apply.
fn rejection_warning(app: &AppState, spec: &ServiceSpec) -> Option<String> {
    if !spec.has_image() {
        return None;
    }
    let template = &spec.task_template;
    let rejection = app.node.raw().why_not_runnable(template);
    rejection.or_else(|| ignored_options_warning(template))
}

/// Warns about container options that a built-in image ignores but can still run with.
fn ignored_options_warning(template: &TaskSpec) -> Option<String> {
    let container = template.container_spec.as_ref()?;
    let log_driver = template.log_driver.as_ref();

    let option = if log_driver.is_some_and(|driver| !driver.options.is_empty()) {
        "--log-opt"
    } else if container.open_stdin {
        "OpenStdin"
    } else {
        return None;
    };
    let image = &container.image;
    (!template.needs_engine())
        .then(|| format!("{option} has no effect where {image} runs without a container"))
}

/// The credentials of `--with-registry-auth`.
fn registry_auth(headers: &HeaderMap) -> Result<Option<RegistryAuth>, ApiError> {
    let Some(value) = headers
        .get("X-Registry-Auth")
        .filter(|value| !value.is_empty())
    else {
        return Ok(None);
    };

    match value.to_str() {
        Ok(text) if text.len() <= MAX_REGISTRY_AUTH_LEN => Ok(Some(RegistryAuth(text.to_owned()))),
        Ok(_) | Err(_) => Err(ApiError::bad_request("invalid header X-Registry-Auth")),
    }
}

/// Returns the stored credentials to keep if an update supplies none.
fn stored_registry_auth(service: &Service, from: &str) -> Result<Option<RegistryAuth>, ApiError> {
    let spec = match from {
        "" | "spec" => &service.spec,
        "previous-spec" => service.previous_spec.as_ref().unwrap_or(&service.spec),
        _ => return Err(ApiError::bad_request("invalid registryAuthFrom value")),
    };
    Ok(spec.registry_auth.clone())
}

/// Generous, since cloud registry tokens run to a few KiB.
const MAX_REGISTRY_AUTH_LEN: usize = 64 << 10;

/// Combines the managers' warning with our own warnings about the spec.
fn warnings(reply: Reply, rejection: Option<String>) -> Vec<String> {
    Vec::from_iter([warning(reply), rejection].into_iter().flatten())
}

/// Checks a specification, replaces the names of networks by their IDs, and removes the values that
/// [`ServiceView`] adds to every specification.
fn normalise(app: &AppState, spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
    let mut spec = without_fixed_values(spec);
    crate::api::validate::remove_built_in_digest(&mut spec);
    check_service(&spec)?;

    move_networks_into_template(&mut spec);
    for network in &mut spec.task_template.networks {
        network.target = networks::service_network(app, &network.target)?;
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rollback_option_none_means_an_ordinary_update() {
        assert_eq!(is_rollback("none"), Ok(false));
        assert_eq!(is_rollback(""), Ok(false));
        assert_eq!(is_rollback("previous"), Ok(true));
        assert_eq!(is_rollback("next").unwrap_err().status, 400);
    }
}
