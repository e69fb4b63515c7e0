//! Remembers how far this node has followed the managers' history, so that a leader which was rolled back
//! cannot roll the node back too.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use swarm_io::{Publisher, files, is_new_failure};
use swarm_state::{HistoryPosition, NodeId, object::Epoch};
use tokio::time::sleep;

pub(super) struct SeenHistory {
    path: PathBuf,
    /// A position that was saved for another node or epoch means nothing.
    owner: (NodeId, Epoch),
    position: Publisher<Option<HistoryPosition>>,
    /// Whether the node's assignment comes from a history that its leader lacks.
    has_diverged: Publisher<bool>,
}

impl SeenHistory {
    pub(super) async fn load(data_dir: &Path, node: NodeId, epoch: Epoch) -> Self {
        let path = file(data_dir);
        let owner = (node, epoch);
        let position = match files::load::<((NodeId, Epoch), _)>(&path).await {
            Ok(Some((saved_for, position))) if saved_for == owner => position,
            Ok(_) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot tell whether the managers were rolled back while this node was off");
                None
            }
        };

        Self {
            path,
            owner,
            position: Publisher::new(position),
            has_diverged: Publisher::new(false),
        }
    }

    /// The last position that a leader has confirmed, or `None` if the node can follow any history.
    pub(super) fn position(&self) -> Option<HistoryPosition> {
        self.position.get()
    }

    pub(super) fn leader_has_reached(&self, position: HistoryPosition) {
        self.position.set(Some(position));
    }

    /// Gives up the history that the node has followed so far, so that it can follow managers that lack it.
    pub(super) fn abandon(&self) {
        self.position.set(None);
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.has_diverged.get()
    }

    /// Records that the leader lacks the history from which the node's assignment comes.
    pub(super) fn note_divergence(&self) {
        self.has_diverged.set(true);
    }

    /// Records that the node has taken an assignment from its leader. Returns whether the previous one came
    /// from another history.
    pub(super) fn note_assignment(&self) -> bool {
        self.has_diverged.set(false)
    }

    /// Saves the positions that are set after this call, until the worker stops.
    pub(super) fn save_changes(self: Arc<Self>) -> impl Future<Output = ()> {
        let mut positions = self.position.subscribe();
        async move {
            loop {
                positions.changed().await;
                self.save().await;
                sleep(SAVE_INTERVAL).await;
            }
        }
    }

    /// Overwrites the file in place, so that this works on a full disk. The text is padded to a fixed length,
    /// so that nothing remains of a longer one. There is no fsync, because the position changes often, and an
    /// older one only makes the check more lenient.
    pub(super) async fn save(&self) {
        let json = serde_json::to_string(&(self.owner, self.position.get()))
            .expect("a position is plain data");
        let written = files::with(&self.path, move |path| {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?;
            file.write_all_at(format!("{json:159}\n").as_bytes(), 0)
        });

        if let Err(error) = written.await
            && is_new_failure(&self.path, &error)
        {
            tracing::warn!(file = %self.path.display(), %error, "cannot save the position in the managers' history");
        }
    }
}

pub(super) async fn delete(data_dir: &Path) {
    files::discard(&file(data_dir)).await;
}

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("position")
}

const SAVE_INTERVAL: Duration = Duration::from_millis(250);
