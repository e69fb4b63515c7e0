//! Requests that can take minutes, for example because the engine populates a volume.
//!
//! A timeout cannot tell a slow engine from an answer that will never arrive, so the container is inspected
//! while its request is outstanding.

use std::time::Duration;

use swarm_api::{ContainerConfig, ContainerDetails, ContainerState, Created};
use swarm_io::engine::{Client, EngineError, LONG_TIMEOUT};
use tokio::time::sleep;

/// Returns the id of the new container.
pub(super) async fn create_container(
    client: &Client,
    name: &str,
    body: &ContainerConfig,
) -> Result<String, EngineError> {
    let request = client.post("/containers/create").query("name", name);
    let created: Created = tokio::select! {
        answer = request.json(body).timeout(LONG_TIMEOUT).parse() => answer?,
        id = inspect_until(client, name, |_| true) => return Ok(id),
    };

    for warning in created.warnings {
        tracing::warn!(
            container = name,
            warning,
            "warning from the container engine"
        );
    }
    Ok(created.id)
}

/// Requests an action such as `start` once, and waits for the answer or for a state that `is_done` accepts.
pub(super) async fn perform(
    client: &Client,
    container: &str,
    action: &str,
    is_done: fn(&ContainerState) -> bool,
) -> Result<(), EngineError> {
    let request = client.post(&format!("/containers/{container}/{action}"));
    tokio::select! {
        answer = request.timeout(LONG_TIMEOUT).send() => answer.map(drop),
        _ = inspect_until(client, container, is_done) => Ok(()),
    }
}

/// Returns the container's id.
async fn inspect_until(
    client: &Client,
    container: &str,
    is_done: fn(&ContainerState) -> bool,
) -> String {
    loop {
        sleep(INSPECT_INTERVAL).await;
        let request = client.get(&format!("/containers/{container}/json"));
        if let Ok(ContainerDetails { id, state, .. }) = request.parse().await
            && is_done(&state)
        {
            return id;
        }
    }
}

const INSPECT_INTERVAL: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn an_inspection_replaces_an_answer_that_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let client = Client {
            socket: dir.path().join("engine.sock"),
            version: None,
        };
        let listener = UnixListener::bind(&client.socket).unwrap();
        let mut engine = tokio::task::JoinSet::new();
        engine.spawn(answer_only_inspections(listener));

        let body = ContainerConfig::default();
        let (created, started) = tokio::join!(
            create_container(&client, "job", &body),
            perform(&client, "job", "start", ContainerState::has_run),
        );
        assert_eq!(created.unwrap(), "1234");
        started.unwrap();
    }

    async fn answer_only_inspections(listener: UnixListener) {
        let body = r#"{"Id": "1234", "State": {"StartedAt": "2026-01-01T00:00:00Z"}}"#;
        let answer = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );

        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut method = [0; 3];
            stream.read_exact(&mut method).await.unwrap();
            if method == *b"GET" {
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
            open.push(stream);
        }
    }
}
