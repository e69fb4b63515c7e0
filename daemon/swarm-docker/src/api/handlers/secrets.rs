//! Handlers for `/secrets`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use swarm_state::spec::{SecretSpec, is_template};
use swarm_state::{Operation, SecretId};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{Params, Spec};
use crate::api::handlers::services::CreateResponse;
use crate::api::view::SecretView;

/// `docker secret ls`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<SecretView>>, ApiError> {
    let filters = params.filters(&["id", "label", "name", "names"])?;
    let secrets = app.read(|state| {
        let matching = state.secrets().values().filter(|secret| {
            filters.prefix("id", secret.id.as_str())
                && filters.prefix("name", &secret.spec.name)
                && filters.exact("names", &secret.spec.name)
                && filters.labels("label", &secret.spec.labels)
        });
        matching.map(SecretView::new).collect()
    })?;
    Ok(Json(secrets))
}

/// `docker secret inspect`. The response omits the data.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<Json<SecretView>, ApiError> {
    let view = app.find(|state| state.find_secret(&term).map(SecretView::new))?;
    Ok(Json(view))
}

/// `docker secret create`.
pub(crate) async fn create(
    State(app): State<AppState>,
    Spec(spec): Spec<SecretSpec>,
) -> Result<(StatusCode, Json<CreateResponse>), ApiError> {
    let id = SecretId::from_random(rand::random());
    app.propose(Operation::CreateSecret { id, spec }).await?;
    Ok((StatusCode::CREATED, Json(CreateResponse::new(&id))))
}

/// `POST /secrets/{id}/update`: changes the labels. The data cannot be changed.
pub(crate) async fn update(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
    Spec(spec): Spec<SecretSpec>,
) -> Result<StatusCode, ApiError> {
    let version = params.version("secret")?;
    let secret = app.find(|state| state.find_secret(&term).cloned())?;

    // Clients cannot read a secret's data back, so empty data means "unchanged".
    let changes_data = (!spec.data.is_empty() && spec.data != secret.spec.data)
        || (is_template(&spec.extra) && !is_template(&secret.spec.extra));
    if changes_data || spec.name != secret.spec.name {
        return Err(immutable_error("secret", &secret.spec.name, changes_data));
    }

    app.propose(Operation::UpdateSecret {
        id: secret.id,
        version,
        labels: spec.labels,
    })
    .await?;
    Ok(StatusCode::OK)
}

/// `docker secret rm`.
pub(crate) async fn remove(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<StatusCode, ApiError> {
    let id = app.find(|state| Ok(state.find_secret(&term)?.id))?;
    app.propose(Operation::RemoveSecret { id }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The error for changing anything but the labels of a secret or config. It extends Docker's message with
/// advice for the usual cause: running `docker stack deploy` after editing a file.
pub(crate) fn immutable_error(kind: &str, name: &str, changes_data: bool) -> ApiError {
    let text = "rpc error: code = InvalidArgument desc = only updates to Labels are allowed";
    if !changes_data {
        return ApiError::bad_request(format!("{text}: a {kind} cannot be renamed"));
    }
    ApiError::bad_request(format!(
        "{text}: the {kind} {name} exists with different content, and new content needs a new name. \
         In a stack file, set `name: {name}_v2` for this {kind}"
    ))
}
