//! Asks managers of another epoch or history whether this node can take their assignment.
//!
//! It would end every workload that they do not know. So the node opens no session, and stays on its old
//! assignment, until they accept all that it runs.

use std::time::Duration;

use swarm_diagnosis::findings::leader_contact::SessionFailure;
use swarm_state::returning::RunningWorkloads;

use crate::{
    rpc::{
        Connection,
        session::{ReturnReply, ReturnRequest},
    },
    worker::seen_history::SeenHistory,
};

pub(super) async fn ask(
    mut connection: Connection,
    history: &SeenHistory,
    running: RunningWorkloads,
) -> Result<(), SessionFailure> {
    let seen = history.position();
    let reply = async {
        connection.send(&ReturnRequest { seen, running }).await?;
        connection.recv(REPLY_TIMEOUT).await
    };
    match reply.await {
        Ok(ReturnReply::SameHistory) => Ok(()),
        Ok(ReturnReply::Accepted) => {
            history.abandon();
            Ok(())
        }
        Ok(ReturnReply::Held(hold)) => Err(SessionFailure::Held(hold)),
        Err(error) => Err(SessionFailure::from(&error)),
    }
}

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
