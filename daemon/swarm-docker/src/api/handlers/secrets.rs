//! Handlers for `/secrets` and `/configs`, which differ only in their types.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::Serialize;
use swarm_api::{ConfigView, CreateResponse, SecretView};
use swarm_state::object::{Config, Secret};
use swarm_state::spec::{ConfigSpec, Labels, SecretSpec};
use swarm_state::{ConfigId, Operation, RequestError, SecretId};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{Params, Spec};
use crate::api::schema::Specification;

/// A secret or a config.
pub(crate) trait Kind: Clone + 'static {
    /// What error messages call it.
    const NAME: &str;
    type Spec: Specification;
    type View: Serialize;

    fn all(state: &swarm_state::State) -> impl Iterator<Item = &Self>;
    fn find<'a>(state: &'a swarm_state::State, term: &str) -> Result<&'a Self, RequestError>;
    fn id(&self) -> &str;
    fn spec(&self) -> Fields<'_>;
    fn fields(spec: &Self::Spec) -> Fields<'_>;
    fn view(&self) -> Self::View;
    fn create(spec: Self::Spec) -> (Operation, CreateResponse);
    fn update(&self, version: u64, labels: Labels) -> Operation;
    fn remove(&self) -> Operation;
}

/// What the specifications of both kinds contain.
pub(crate) struct Fields<'a> {
    name: &'a str,
    labels: &'a Labels,
    data: &'a str,
    is_template: bool,
}

/// `docker secret ls` and `docker config ls`.
pub(crate) async fn list<K: Kind>(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<K::View>>, ApiError> {
    let filters = params.filters(&["id", "label", "name", "names"])?;
    let views = app.read(|state| {
        K::all(state)
            .filter(|object| {
                let spec = object.spec();
                filters.prefix("id", object.id())
                    && filters.prefix("name", spec.name)
                    && filters.exact("names", spec.name)
                    && filters.labels("label", spec.labels)
            })
            .map(K::view)
            .collect()
    })?;
    Ok(Json(views))
}

/// `inspect`. The response includes the data of a config, but never that of a secret.
pub(crate) async fn inspect<K: Kind>(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<Json<K::View>, ApiError> {
    Ok(Json(app.find(|state| K::find(state, &term).map(K::view))?))
}

/// `docker secret create` and `docker config create`.
pub(crate) async fn create<K: Kind>(
    State(app): State<AppState>,
    Spec(spec): Spec<K::Spec>,
) -> Result<(StatusCode, Json<CreateResponse>), ApiError> {
    let (operation, response) = K::create(spec);
    app.propose(operation).await?;
    Ok((StatusCode::CREATED, Json(response)))
}

/// Changes the labels. The data cannot be changed.
pub(crate) async fn update<K: Kind>(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
    Spec(spec): Spec<K::Spec>,
) -> Result<StatusCode, ApiError> {
    let version = params.version(K::NAME)?;
    let object = app.find(|state| K::find(state, &term).cloned())?;
    let old = object.spec();
    let new = K::fields(&spec);

    // Clients cannot read a secret's data back, so empty data means "unchanged".
    let changes_data =
        (!new.data.is_empty() && new.data != old.data) || (new.is_template && !old.is_template);
    if changes_data || new.name != old.name {
        return Err(immutable_error(K::NAME, old.name, changes_data));
    }

    app.propose(object.update(version, new.labels.clone()))
        .await?;
    Ok(StatusCode::OK)
}

/// `docker secret rm` and `docker config rm`.
pub(crate) async fn remove<K: Kind>(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<StatusCode, ApiError> {
    let operation = app.find(|state| K::find(state, &term).map(K::remove))?;
    app.propose(operation).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The error for changing anything but the labels of a secret or config. It extends Docker's message with
/// advice for the usual cause: running `docker stack deploy` after editing a file.
fn immutable_error(kind: &str, name: &str, changes_data: bool) -> ApiError {
    let text = "rpc error: code = InvalidArgument desc = only updates to Labels are allowed";
    if !changes_data {
        return ApiError::bad_request(format!("{text}: a {kind} cannot be renamed"));
    }
    ApiError::bad_request(format!(
        "{text}: the {kind} {name} exists with different content, and new content needs a new name. \
         In a stack file, set `name: {name}_v2` for this {kind}"
    ))
}

impl Kind for Secret {
    const NAME: &str = "secret";
    type Spec = SecretSpec;
    type View = SecretView;

    fn all(state: &swarm_state::State) -> impl Iterator<Item = &Self> {
        state.secrets().values()
    }

    fn find<'a>(state: &'a swarm_state::State, term: &str) -> Result<&'a Self, RequestError> {
        state.find_secret(term)
    }

    fn id(&self) -> &str {
        self.id.as_str()
    }

    fn spec(&self) -> Fields<'_> {
        Self::fields(&self.spec)
    }

    fn fields(spec: &SecretSpec) -> Fields<'_> {
        Fields {
            name: &spec.name,
            labels: &spec.labels,
            data: &spec.data,
            is_template: !spec.templating.name.is_empty(),
        }
    }

    fn view(&self) -> SecretView {
        SecretView::new(self)
    }

    fn create(spec: SecretSpec) -> (Operation, CreateResponse) {
        let id = SecretId::from_random(rand::random());
        (
            Operation::CreateSecret { id, spec },
            CreateResponse::new(&id),
        )
    }

    fn update(&self, version: u64, labels: Labels) -> Operation {
        Operation::UpdateSecret {
            id: self.id,
            version,
            labels,
        }
    }

    fn remove(&self) -> Operation {
        Operation::RemoveSecret { id: self.id }
    }
}

impl Kind for Config {
    const NAME: &str = "config";
    type Spec = ConfigSpec;
    type View = ConfigView;

    fn all(state: &swarm_state::State) -> impl Iterator<Item = &Self> {
        state.configs().values()
    }

    fn find<'a>(state: &'a swarm_state::State, term: &str) -> Result<&'a Self, RequestError> {
        state.find_config(term)
    }

    fn id(&self) -> &str {
        self.id.as_str()
    }

    fn spec(&self) -> Fields<'_> {
        Self::fields(&self.spec)
    }

    fn fields(spec: &ConfigSpec) -> Fields<'_> {
        Fields {
            name: &spec.name,
            labels: &spec.labels,
            data: &spec.data,
            is_template: !spec.templating.name.is_empty(),
        }
    }

    fn view(&self) -> ConfigView {
        ConfigView::new(self)
    }

    fn create(spec: ConfigSpec) -> (Operation, CreateResponse) {
        let id = ConfigId::from_random(rand::random());
        (
            Operation::CreateConfig { id, spec },
            CreateResponse::new(&id),
        )
    }

    fn update(&self, version: u64, labels: Labels) -> Operation {
        Operation::UpdateConfig {
            id: self.id,
            version,
            labels,
        }
    }

    fn remove(&self) -> Operation {
        Operation::RemoveConfig { id: self.id }
    }
}
