//! `GET /events`: changes to swarm objects and to the health of this node's tasks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, stream};
use swarm_api::{Actor, Event};
use swarm_node::unstable::HealthChange;
use swarm_state::{Change, ObjectKind, Timestamp};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::api::filters::Filters;
use crate::clock;

/// `docker events`.
pub(crate) async fn events(
    State(log): State<Arc<EventLog>>,
    params: Params,
) -> Result<Response, ApiError> {
    let filters = params.filters(&filter_keys())?;
    let since = params.time("since")?;
    let until = params.time("until")?;

    // Without `since`, the client only gets new events.
    let mut subscription = log.subscribe(filters, until);
    subscription
        .history
        .retain(|event| since.is_some_and(|since| event.time_nano >= since.as_nanos()));

    let lines = Body::from_stream(json_lines(subscription));
    Ok(([(header::CONTENT_TYPE, "application/json")], lines).into_response())
}

/// A bounded history of recent events, and a channel for new ones.
#[derive(Debug)]
pub(crate) struct EventLog {
    history: Mutex<History>,
    new_events: broadcast::Sender<Arc<Event>>,
}

#[derive(Debug)]
struct History {
    /// Changes that are not in `events` yet.
    changes: broadcast::Receiver<Change>,
    events: VecDeque<Arc<Event>>,
}

impl EventLog {
    /// Spawns a task that converts changes into events, until the channel closes or the log is dropped.
    pub(crate) fn start(
        changes: broadcast::Receiver<Change>,
        tasks: &swarm_io::Spawner,
    ) -> Arc<Self> {
        let mut wakeups = changes.resubscribe();
        let history = Mutex::new(History {
            changes,
            events: VecDeque::new(),
        });
        let log = Arc::new(Self {
            history,
            new_events: broadcast::channel(HISTORY_LEN).0,
        });

        // The task has a weak reference, so that it does not keep the log alive.
        let weak_log = Arc::downgrade(&log);
        tasks.spawn("event log", async move {
            while !matches!(wakeups.recv().await, Err(RecvError::Closed)) {
                let Some(log) = weak_log.upgrade() else {
                    return;
                };
                // `update` returns the lock, which only `subscribe` needs.
                let _history = log.update();
            }
        });
        log
    }

    /// Emits `health_status` events for tasks, which the engine cannot do because we run their health checks.
    /// Returns when the channel closes.
    pub(crate) async fn follow_health(
        self: Arc<Self>,
        mut changes: broadcast::Receiver<HealthChange>,
    ) {
        loop {
            match changes.recv().await {
                Ok(change) => self.add(&mut self.update(), event_of_health(change, clock::now())),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Returns the number of connected event streams.
    pub(crate) fn subscriber_count(&self) -> usize {
        self.new_events.receiver_count()
    }

    /// Converts all pending changes into events. Requests call this too, so that they see every earlier
    /// change even if the background task is behind.
    fn update(&self) -> MutexGuard<'_, History> {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let change = match history.changes.try_recv() {
                Ok(change) => change,
                Err(TryRecvError::Lagged(_)) => continue, // clients may miss events, as in Docker
                Err(TryRecvError::Empty | TryRecvError::Closed) => return history,
            };

            if let Some(event) = event_of_change(&change, clock::now()) {
                self.add(&mut history, event);
            }
        }
    }

    fn add(&self, history: &mut History, event: Event) {
        let event = Arc::new(event);
        history.events.push_back(Arc::clone(&event));
        if history.events.len() > HISTORY_LEN {
            history.events.pop_front();
        }
        let _ = self.new_events.send(event); // fails without subscribers
    }

    /// Returns the last events and all new ones until the time `until`.
    fn subscribe(&self, filters: Filters, until: Option<Timestamp>) -> Subscription {
        // The lock is held until the receiver exists, so no event is missed or delivered twice.
        let history = self.update();
        let new_events = self.new_events.subscribe();
        Subscription {
            history: history.events.clone(),
            new_events,
            filters,
            until,
        }
    }
}

/// `None` if Docker sends no events for this kind of object.
fn event_of_change(change: &Change, now: Timestamp) -> Option<Event> {
    if matches!(change.kind, ObjectKind::Cluster | ObjectKind::Task) {
        return None;
    }

    let mut attributes = BTreeMap::from([("name".to_owned(), change.name.clone())]);
    for (attribute, before, after) in &change.details {
        attributes.insert(format!("{attribute}.new"), after.clone());
        attributes.insert(format!("{attribute}.old"), before.clone());
    }

    Some(Event {
        kind: change.kind.as_str().to_owned(),
        action: change.event.as_str().to_owned(),
        actor: Actor {
            id: change.id.clone(),
            attributes,
            ..Actor::default()
        },
        scope: "swarm".to_owned(),
        time: now.as_nanos().div_euclid(1_000_000_000),
        time_nano: now.as_nanos(),
        ..Event::default()
    })
}

fn event_of_health(change: HealthChange, now: Timestamp) -> Event {
    let action = format!("health_status: {}", change.status.as_str());
    let mut attributes = change.labels;
    attributes.insert("image".to_owned(), change.image.clone());
    attributes.insert("name".to_owned(), change.container_name);

    Event {
        kind: "container".to_owned(),
        status: action.clone(),
        id: change.container_id.clone(),
        from: change.image,
        action,
        actor: Actor {
            id: change.container_id,
            attributes,
            ..Actor::default()
        },
        scope: "local".to_owned(),
        time: now.as_nanos().div_euclid(1_000_000_000),
        time_nano: now.as_nanos(),
        ..Event::default()
    }
}

fn is_selected(event: &Event, filters: &Filters) -> bool {
    let matches_object = OBJECT_KINDS.iter().all(|kind| {
        filters.any_value(kind, |name_or_id| {
            event.kind == *kind && has_prefix(&event.actor, name_or_id)
        })
    });

    matches_object
        && filters.exact("type", &event.kind)
        && filters.any_value("event", |wanted| matches_name(&event.action, wanted))
        && filters.any_value("image", |wanted| {
            !event.from.is_empty() && matches_name(&event.from, wanted)
        })
        && filters.labels("label", &event.actor.attributes)
        && filters.exact("scope", &event.scope)
}

/// Whether `text` is `wanted`, possibly followed by a suffix. For example, the filter `health_status` selects
/// `health_status: healthy`, and `nginx` selects `nginx:1`.
fn matches_name(text: &str, wanted: &str) -> bool {
    let rest = text.strip_prefix(wanted);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
}

/// Whether the object's id or name starts with `prefix`, as in Docker.
fn has_prefix(actor: &Actor, prefix: &str) -> bool {
    let name = actor.attributes.get("name");
    actor.id.starts_with(prefix) || name.is_some_and(|name| name.starts_with(prefix))
}

/// The events that a client has requested.
struct Subscription {
    history: VecDeque<Arc<Event>>,
    new_events: broadcast::Receiver<Arc<Event>>,
    filters: Filters,
    until: Option<Timestamp>,
}

/// Formats each event as a line of JSON.
fn json_lines(subscription: Subscription) -> impl Stream<Item = Result<Bytes, !>> {
    stream::unfold(subscription, |mut subscription| async move {
        let event = subscription.next().await?;

        // Cannot fail: all keys are strings.
        let mut line = serde_json::to_vec(&*event).unwrap_or_default();
        line.push(b'\n');
        Some((Ok(Bytes::from(line)), subscription))
    })
}

impl Subscription {
    /// Returns the next matching event; `None` after the time `until`.
    async fn next(&mut self) -> Option<Arc<Event>> {
        loop {
            let event = match self.history.pop_front() {
                Some(event) => event,
                None => self.next_new().await?,
            };

            if self
                .until
                .is_some_and(|until| event.time_nano > until.as_nanos())
            {
                return None;
            }
            if is_selected(&event, &self.filters) {
                return Some(event);
            }
        }
    }

    async fn next_new(&mut self) -> Option<Arc<Event>> {
        loop {
            let received = match self.until {
                None => self.new_events.recv().await,
                Some(until) => {
                    let remaining = until.since(clock::now());
                    tokio::time::timeout(remaining, self.new_events.recv())
                        .await
                        .ok()?
                }
            };

            match received {
                Ok(event) => return Some(event),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

fn filter_keys() -> Vec<&'static str> {
    [OBJECT_KINDS, &["event", "image", "label", "scope", "type"]].concat()
}

/// The number of events kept for `since`, as in Docker.
const HISTORY_LEN: usize = 256;

/// Filters by the name or ID of an object. There are no events of the last three kinds.
const OBJECT_KINDS: &[&str] = &[
    "config",
    "network",
    "node",
    "secret",
    "service",
    "container",
    "daemon",
    "plugin",
    "volume",
];

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use swarm_state::ChangeEvent;

    use super::*;

    fn change(kind: ObjectKind, name: &str) -> Change {
        let details = vec![("state".to_owned(), "ready".to_owned(), "down".to_owned())];
        Change {
            kind,
            id: "1".repeat(25),
            name: name.to_owned(),
            event: ChangeEvent::Updated,
            details,
        }
    }

    fn filters(json: &str) -> Filters {
        Filters::parse(json, &filter_keys()).unwrap()
    }

    #[test]
    fn an_event_has_the_old_and_the_new_values() {
        let event = event_of_change(
            &change(ObjectKind::Node, "n1"),
            Timestamp::from_millis(1500),
        )
        .unwrap();
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(
            json,
            serde_json::json!({
                "Type": "node", "Action": "update", "scope": "swarm", "time": 1, "timeNano": 1_500_000_000,
                "Actor": {"ID": "1".repeat(25), "Attributes": {"name": "n1", "state.new": "down", "state.old": "ready"}},
            })
        );
        assert!(
            event_of_change(&change(ObjectKind::Task, "web.1"), Timestamp::default()).is_none()
        );
    }

    #[test]
    fn events_are_filtered() {
        let event = event_of_change(&change(ObjectKind::Node, "n1"), Timestamp::default()).unwrap();
        for matching in [
            r#"{"type":["node"]}"#,
            r#"{"node":["n1"]}"#,
            r#"{"event":["update","create"]}"#,
            "{}",
        ] {
            assert!(is_selected(&event, &filters(matching)), "{matching}");
        }
        for other in [
            r#"{"type":["network"]}"#,
            r#"{"node":["n2"]}"#,
            r#"{"network":["n1"]}"#,
            r#"{"label":["a"]}"#,
        ] {
            assert!(!is_selected(&event, &filters(other)), "{other}");
        }
    }

    #[test]
    fn health_events_are_selected_as_those_of_docker() {
        let mut change = HealthChange::default();
        change.status = swarm_node::unstable::HealthStatus::Healthy;
        change.container_name = "web.1.abc".to_owned();
        change.image = "nginx:1".to_owned();
        change.labels.insert("a".to_owned(), "b".to_owned());
        let event = event_of_health(change, Timestamp::default());

        for (filter, expected) in [
            (r#"{"event":["health_status"],"type":["container"]}"#, true),
            (r#"{"event":["health_status: healthy"]}"#, true),
            (
                r#"{"container":["web.1"],"image":["nginx"],"label":["a=b"]}"#,
                true,
            ),
            (r#"{"event":["health_status: unhealthy"]}"#, false),
            (r#"{"image":["ngin"]}"#, false),
            (r#"{"scope":["swarm"]}"#, false),
        ] {
            assert_eq!(is_selected(&event, &filters(filter)), expected, "{filter}");
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_subscription_has_recent_and_new_events_until_its_end() {
        let (sender, receiver) = broadcast::channel(16);
        let tasks = swarm_io::TaskGroup::new(&swarm_io::Alarm::default(), tracing::Span::none());
        let event_log = EventLog::start(receiver, &tasks.spawner());
        sender.send(change(ObjectKind::Network, "one")).unwrap();
        let until = clock::now().plus(std::time::Duration::from_millis(200));
        let subscription = event_log.subscribe(filters("{}"), Some(until));
        assert_eq!(
            subscription.history.len(),
            1,
            "although the task of the log has not run yet"
        );
        sender.send(change(ObjectKind::Network, "two")).unwrap();
        let lines: Vec<Bytes> = json_lines(subscription).map(Result::unwrap).collect().await;
        let [one, two] = &lines[..] else {
            panic!("{lines:?}")
        };
        let one = str::from_utf8(one).unwrap();
        let two = str::from_utf8(two).unwrap();
        assert!(one.contains("one") && two.contains("two") && two.ends_with("}\n"));
    }
}
