//! Carries out the supervisor's steps and requests, and reports their ends.

use std::sync::Arc;

use swarm_io::{Task, blocking, is_new_failure};
use swarm_state::{
    RequestError, TaskId,
    worker::{
        VoidGrants,
        attachments::{AttachmentAction, CallId, GrantRequest},
    },
};

use super::{
    admission::admit,
    entry::{Attached, Settings},
    owner::Attachments,
};
use crate::{
    clock,
    rpc::session::{Request, Response},
    worker::network::{endpoint_io::connect, introduction::introduce},
};

/// `endpoints` is the task that publishes the endpoints of an attachment that is to be disconnected.
pub(super) async fn act(
    attachments: Arc<Attachments>,
    owner: String,
    action: AttachmentAction<Settings>,
    endpoints: Option<Task<()>>,
) {
    let result = match action {
        AttachmentAction::Admit { settings, present } => {
            return blocking(move || admit(&attachments, settings, present.as_deref())).await;
        }
        AttachmentAction::Save(attached) => attachments.records.save(&attached).await,
        AttachmentAction::Erase(attached) => attachments.records.erase(attached).await,
        AttachmentAction::Connect(attached) => {
            let _turn = attachments.turns.connection().await;
            let workload = attached.settings.workload();
            connect(&attachments.network, attached.id(), workload).await
        }
        AttachmentAction::Disconnect(attached) => {
            // The next workload on this grant will reuse the id, so the gossip record goes first.
            if let Some(withdrawn) = endpoints {
                withdrawn.await;
            }
            disconnect(&attachments, attached).await;
            Ok::<(), RequestError>(())
        }
    };
    attachments.tell(|supervisor, now| supervisor.handle_result(now, &owner, result));
}

async fn disconnect(attachments: &Attachments, attached: Arc<Attached>) {
    let network = &attachments.network;
    let (is_paused, is_detaching) = attachments.with(|supervisor, _| {
        let is_detaching = supervisor.is_detaching(&attached.request.owner);
        (supervisor.why_paused().is_some(), is_detaching)
    });

    // Only `detach` takes turns. Any other removal may be what an `attach` is waiting for.
    let _turn = if is_detaching && !is_paused {
        attachments.turns.teardown().await
    } else {
        None
    };
    network.detach(attached.id()).await;
    if network.is_enabled() {
        network.data_plane.sync().await;
    }
    if !is_paused {
        return;
    }

    // A data plane may stay paused for long, and its first pass only cleans up the namespaces that it knows. No
    // pass has the workload from here on, so none can connect it again.
    let is_shared = attachments.with(|supervisor, _| {
        let mut others = supervisor.attached();
        others.any(|other| other.settings.has_device_of(&attached.settings))
    });
    let records = attachments.records.clone();
    let cut = blocking(move || records.cut_off(&attached.settings, is_shared)).await;
    if cut.is_err() {
        network.data_plane.sync().await;
    }
}

/// Waits until the workload's program can start.
pub(super) async fn settle(
    attachments: Arc<Attachments>,
    call: CallId,
    attached: Arc<Attached>,
    introduces: bool,
) {
    let id = attached.id();
    let network = &attachments.network;
    network
        .changes()
        .wait_until(|()| network.is_discoverable(id) == attached.is_ready)
        .await;
    if introduces {
        introduce(&attachments.cluster, network, id).await;
    }

    let owner = &attached.request.owner;
    attachments.tell(|supervisor, now| supervisor.handle_settled(now, owner, call));
}

pub(super) async fn save_void_grants(attachments: Arc<Attachments>, void: VoidGrants) {
    let saved = attachments.records.save_void_grants(&void).await;
    if let Err(error) = &saved
        && is_new_failure(&attachments.network.config.node.data_dir, error)
    {
        tracing::warn!(%error, "cannot release addresses until the data directory is writable");
    }
    attachments.tell(|supervisor, now| supervisor.handle_void_grants_saved(now, saved.is_ok()));
}

pub(super) async fn ask_leader(attachments: Arc<Attachments>, request: GrantRequest) {
    let request = match request {
        GrantRequest::Update { detach, attach } => Request::UpdateAttachments { detach, attach },
        GrantRequest::Reserve { dormant, spares } => {
            let with_id = |network| (TaskId::from_random(clock::random()), network);
            let spares = spares.into_iter().map(with_id).collect();
            Request::Reserve { dormant, spares }
        }
        GrantRequest::Report(reports) => Request::ReportAttachments(reports),
    };

    // The request is not kept for a later session, because its caller may have given up by then.
    let mut refused = None;
    if let Some(session) = attachments.leader.open_session()
        && let Some(Ok(Response::Refused(list))) = session.ask(request).await
    {
        refused = Some(list);
    }
    attachments.tell(|supervisor, now| supervisor.handle_response(now, refused));
}
