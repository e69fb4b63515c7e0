//! Finding a service by its ID or name.

use serde_json::Value;

use super::ClientError;
use crate::api::{Client, encode};

/// Returns the service with this ID or name.
pub(super) async fn find(client: &Client, service: &str) -> Result<Value, ClientError> {
    get_service(client, service, "").await
}

pub(super) async fn get_service(
    client: &Client,
    service: &str,
    query: &str,
) -> Result<Value, ClientError> {
    client
        .get(&format!("/services/{}{query}", encode(service)))
        .await
        .map_err(|error| {
            if error.is_not_found() {
                ClientError::NoSuchService {
                    service: service.to_owned(),
                }
            } else {
                error.into()
            }
        })
}
