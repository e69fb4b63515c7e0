//! Finding a service or a network by its ID or name.

use serde_json::Value;

use super::ClientError;
use crate::api::{Client, encode, text};

/// Returns the service with this ID or name.
pub(super) async fn find(client: &Client, service: &str) -> Result<Value, ClientError> {
    get_service(client, service, "").await
}

/// Returns the ID of the swarm's network with this ID or name.
pub(super) async fn network_id(client: &Client, network: &str) -> Result<String, ClientError> {
    let path = format!("/networks/{}?scope=swarm", encode(network));
    Ok(text(&client.get(&path).await?, "/Id").to_owned())
}

/// Like [`find`], with a query such as `?insertDefaults=true`.
pub(super) async fn get_service(
    client: &Client,
    service: &str,
    query: &str,
) -> Result<Value, ClientError> {
    let path = format!("/services/{}{query}", encode(service));
    match client.get(&path).await {
        Ok(found) => Ok(found),
        Err(error) if error.is_not_found() => Err(ClientError::NoSuchService {
            service: service.to_owned(),
        }),
        Err(error) => Err(error.into()),
    }
}
