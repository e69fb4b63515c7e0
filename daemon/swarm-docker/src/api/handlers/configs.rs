//! Handlers for `/configs`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use swarm_state::spec::{ConfigSpec, is_template};
use swarm_state::{ConfigId, Operation};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{Params, Spec};
use crate::api::handlers::secrets::immutable_error;
use crate::api::handlers::services::CreateResponse;
use crate::api::view::ConfigView;

/// `docker config ls`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<ConfigView>>, ApiError> {
    let filters = params.filters(&["id", "label", "name", "names"])?;
    let configs = app.read(|state| {
        let matching = state.configs().values().filter(|config| {
            filters.prefix("id", config.id.as_str())
                && filters.prefix("name", &config.spec.name)
                && filters.exact("names", &config.spec.name)
                && filters.labels("label", &config.spec.labels)
        });
        matching.map(ConfigView::new).collect()
    })?;
    Ok(Json(configs))
}

/// `docker config inspect`. The response includes the data.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<Json<ConfigView>, ApiError> {
    let view = app.find(|state| state.find_config(&term).map(ConfigView::new))?;
    Ok(Json(view))
}

/// `docker config create`.
pub(crate) async fn create(
    State(app): State<AppState>,
    Spec(spec): Spec<ConfigSpec>,
) -> Result<(StatusCode, Json<CreateResponse>), ApiError> {
    let id = ConfigId::from_random(rand::random());
    app.propose(Operation::CreateConfig { id, spec }).await?;
    Ok((StatusCode::CREATED, Json(CreateResponse::new(&id))))
}

/// `POST /configs/{id}/update`: changes the labels. The data cannot be changed.
pub(crate) async fn update(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
    Spec(spec): Spec<ConfigSpec>,
) -> Result<StatusCode, ApiError> {
    let version = params.version("config")?;
    let config = app.find(|state| state.find_config(&term).cloned())?;

    // As for secrets, empty data means "unchanged".
    let changes_data = (!spec.data.is_empty() && spec.data != config.spec.data)
        || (is_template(&spec.extra) && !is_template(&config.spec.extra));
    if changes_data || spec.name != config.spec.name {
        return Err(immutable_error("config", &config.spec.name, changes_data));
    }

    app.propose(Operation::UpdateConfig {
        id: config.id,
        version,
        labels: spec.labels,
    })
    .await?;
    Ok(StatusCode::OK)
}

/// `docker config rm`.
pub(crate) async fn remove(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<StatusCode, ApiError> {
    let id = app.find(|state| Ok(state.find_config(&term)?.id))?;
    app.propose(Operation::RemoveConfig { id }).await?;
    Ok(StatusCode::NO_CONTENT)
}
