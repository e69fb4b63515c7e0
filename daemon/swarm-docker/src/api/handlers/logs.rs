//! `docker service logs`: the output of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{BoxStream, SelectAll};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use swarm_node::{
    Node,
    runtime::Stream as OutputStream,
    unstable::{LogItem, LogOptions, TaskLine},
};
use swarm_state::object::{Task, TaskState};
use swarm_state::spec::TaskSpec;
use swarm_state::{ServiceId, TaskId};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::log_position::LogPosition;
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::Params;
use crate::clock;

/// `docker service logs SERVICE`.
pub(crate) async fn service_logs(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<Response, ApiError> {
    let (format, tasks) = app.find(|state| {
        let service = state.find_service(&term)?;
        let format = LogFormat::new(&params, service.id, &service.spec.task_template);
        let tasks = state.tasks_of(service.id).map(|task| task.id).collect();
        Ok((format, tasks))
    })?;

    let options = swarm_options(&params)?;
    if !options.follow {
        return Ok(respond(app.node.raw().logs(tasks, options).await?, format));
    }

    let lines = produce(|sender| follow(app.node.clone(), format.service, options, sender));
    Ok(respond(lines, format))
}

/// `docker service logs TASK`.
pub(crate) async fn task_logs(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<Response, ApiError> {
    let task = app.find(|state| state.find_task(&term).cloned())?;
    let logs = app
        .node
        .raw()
        .logs(vec![task.id], swarm_options(&params)?)
        .await?;
    let format = LogFormat::new(&params, task.service_id, &task.spec);
    Ok(respond(logs, format))
}

/// `docker logs` for a local task that is a plain process. In follow mode, the stream ends when the process exits.
pub(crate) async fn own_task_logs(
    app: &AppState,
    task: &Task,
    params: &Params,
) -> Result<Response, ApiError> {
    let options = options(params)?;
    let until = params.time("until")?.map(|time| time.as_nanos());
    let until_ns = until.and_then(|nanos| u64::try_from(nanos).ok().filter(|nanos| *nanos > 0));
    let mut reader = app.node.raw().own_task_logs(task.id, options).await?;

    let node = app.node.clone();
    let node_id = task.node_id;
    let task_id = task.id;
    let lines = produce(|sender| async move {
        let mut ended = std::pin::pin!(async {
            node.raw().wait_for_own_task(task_id).await;
            sleep(LAST_LINES_DELAY).await;
        });

        // The `select!` is biased, so that lines that are already waiting are sent before the stream ends.
        loop {
            let entry = tokio::select! {
                biased;
                entry = reader.next() => entry,
                () = &mut ended => None,
            };
            let entry = entry?
                .ok()
                .filter(|entry| until_ns.is_none_or(|until| entry.at_ns <= until))?;
            let line = TaskLine {
                task: task_id,
                node: node_id?,
                stream: entry.stream,
                at_ns: entry.at_ns,
                line: entry.line,
            };
            if sender.send(line).await.is_err() {
                return Some(());
            }
        }
    });

    let format = LogFormat {
        details: false,
        ..LogFormat::new(params, task.service_id, &task.spec)
    };
    Ok(respond(lines, format))
}

/// Sends the output of all tasks of a service, including those that start later. Ends when the
/// service is removed, or this node ceases to be a manager.
async fn follow(
    node: Node,
    service: ServiceId,
    mut options: LogOptions,
    sender: mpsc::Sender<TaskLine>,
) {
    let mut changes = node.raw().changes();
    let mut ended = std::pin::pin!(
        node.raw()
            .wait_until(|state| state.service(service).is_none())
    );
    let mut followed = FollowedTasks {
        node: node.clone(),
        tasks: BTreeMap::new(),
        requests: SelectAll::new(),
        last_request: 0,
    };

    if options.tail != Some(0) {
        let tasks = started_tasks(&node, service).unwrap_or_default();
        followed.add_after_backlog(tasks, options, &sender).await;
    }

    while let Some(mut tasks) = started_tasks(&node, service) {
        tasks.retain(|task| !followed.tasks.contains_key(task));
        followed.add(tasks, options);

        // `--tail` only applies to existing output, so tasks that start later are streamed in full.
        options.tail = None;

        // Forward lines until the cluster state changes, which may mean that there are new tasks.
        loop {
            tokio::select! {
                _ = &mut ended => return,
                change = changes.recv() => match change {
                    Err(RecvError::Closed) => return,
                    Ok(_) | Err(RecvError::Lagged(_)) => break,
                },
                Some((request, item)) = followed.requests.next() => {
                    for line in followed.handle(request, item, options) {
                        let _ = sender.send(line).await;
                    }
                }
            }
        }
    }
}

/// The tasks of a service that may have output. `None` if the service is removed, or this node is
/// no longer a manager.
fn started_tasks(node: &Node, service: ServiceId) -> Option<Vec<TaskId>> {
    let tasks = node.raw().read(|state| {
        state.service(service)?;
        let started = state.tasks_of(service).filter(|task| {
            task.status.container.is_some() || task.status.state >= TaskState::Running
        });
        Some(started.map(|task| task.id).collect())
    });
    tasks.ok().flatten()
}

/// The tasks whose output a client follows, and the requests that deliver it.
struct FollowedTasks {
    node: Node,
    tasks: BTreeMap<TaskId, Followed>,
    /// Items are tagged with the id of the request that produced them.
    requests: SelectAll<BoxStream<'static, (u64, LogItem)>>,
    last_request: u64,
}

struct Followed {
    /// The request that currently delivers this task's output.
    request: u64,
    requested_at_ns: u64,
    /// Where a broken stream resumes.
    position: LogPosition,
    /// The number of consecutive requests that failed quickly.
    failures: u32,
}

impl FollowedTasks {
    /// Sends what the tasks have logged so far, in order of time, and then follows each from its last line. Tasks
    /// whose logs could not be read at all are not added.
    async fn add_after_backlog(
        &mut self,
        tasks: Vec<TaskId>,
        options: LogOptions,
        sender: &mpsc::Sender<TaskLine>,
    ) {
        let mut so_far = options;
        so_far.follow = false;
        let Ok(mut backlog) = self.node.raw().logs(tasks.clone(), so_far).await else {
            return;
        };

        let mut quiet = BTreeSet::from_iter(tasks);
        let mut positions = BTreeMap::<TaskId, LogPosition>::new();
        while let Some(item) = backlog.next().await {
            match item {
                LogItem::Line(line) => {
                    quiet.remove(&line.task);
                    positions
                        .entry(line.task)
                        .or_default()
                        .advance(line.at_ns, &line.line);
                    let _ = sender.send(line).await;
                }
                LogItem::Gap { tasks, .. } => quiet.retain(|task| !tasks.contains(task)),
            }
        }

        // Without any tail, the engine would search each log from its beginning.
        let mut rest = options;
        rest.tail = options.tail.map(|lines| lines.max(CATCH_UP_LINES));
        self.add(Vec::from_iter(quiet), rest);
        for (task, mut position) in positions {
            rest.since_ns = position.rewind();
            let followed = Followed {
                request: self.request(vec![task], rest, Duration::ZERO),
                requested_at_ns: clock::now_ns(),
                position,
                failures: 0,
            };
            self.tasks.insert(task, followed);
        }
    }

    /// Starts following these tasks, all in one request.
    fn add(&mut self, tasks: Vec<TaskId>, options: LogOptions) {
        if tasks.is_empty() {
            return;
        }

        // Choose where to resume if the request breaks before the first line. With `--tail 0`, that must not
        // replay earlier output.
        let now_ns = clock::now_ns();
        let read_until = if options.tail == Some(0) {
            now_ns
        } else {
            options.since_ns
        };

        let request = self.request(tasks.clone(), options, Duration::ZERO);
        for task in tasks {
            let followed = Followed {
                request,
                requested_at_ns: now_ns,
                position: LogPosition::new(read_until),
                failures: 0,
            };
            self.tasks.insert(task, followed);
        }
    }

    /// Sends a request after `delay` and returns its id. The stream always ends with a gap, which triggers a
    /// resume.
    fn request(&mut self, tasks: Vec<TaskId>, options: LogOptions, delay: Duration) -> u64 {
        let end = LogItem::Gap {
            tasks: tasks.clone(),
            reason: "the request has ended".to_owned(),
        };
        let node = self.node.clone();
        let logs = async move {
            sleep(delay).await;
            stream::iter(node.raw().logs(tasks, options).await.ok()).flatten()
        };

        self.last_request += 1;
        let request = self.last_request;
        let items = logs.flatten_stream().chain(stream::iter([end]));
        self.requests
            .push(items.map(move |item| (request, item)).boxed());
        request
    }

    /// Returns the lines for the client.
    fn handle(&mut self, request: u64, item: LogItem, options: LogOptions) -> Vec<TaskLine> {
        match item {
            LogItem::Line(line) => {
                let followed = self.tasks.get_mut(&line.task);
                let is_new = followed
                    .is_none_or(|followed| followed.position.advance(line.at_ns, &line.line));
                Vec::from_iter(is_new.then_some(line))
            }
            // The leader has changed, or the connection to a node is lost.
            LogItem::Gap { tasks, reason } => tasks
                .into_iter()
                .filter_map(|task| self.resume(request, task, &reason, options))
                .collect(),
        }
    }

    /// Requests the rest of a task's output. If that keeps failing, returns a warning line for the client. A
    /// real error would end the stream, even though the node may come back.
    fn resume(
        &mut self,
        failed_request: u64,
        task: TaskId,
        reason: &str,
        options: LogOptions,
    ) -> Option<TaskLine> {
        // An earlier gap in the same request may already have moved this task to a new one.
        if self.tasks.get(&task)?.request != failed_request {
            return None;
        }
        let mut followed = self.tasks.remove(&task)?;

        // Stop following a task that has been deleted.
        self.node
            .raw()
            .read(|state| state.task(task).map(drop))
            .ok()??;

        let now_ns = clock::now_ns();
        let lasted = Duration::from_nanos(now_ns.saturating_sub(followed.requested_at_ns));
        if lasted > RETRY_INTERVAL + WORKING_REQUEST_TIME {
            followed.failures = 0;
        }
        followed.failures = followed.failures.saturating_add(1);
        // Use `==`, so that the client is warned once per outage and not at every retry.
        let is_lasting = followed.failures == REPORTED_FAILURES;

        let mut rest = options;
        rest.since_ns = followed.position.rewind();
        followed.request = self.request(vec![task], rest, RETRY_INTERVAL);
        followed.requested_at_ns = now_ns;
        self.tasks.insert(task, followed);

        is_lasting.then(|| gap_notice(&self.node, task, reason))?
    }
}

/// A line in place of the output that is missing.
fn gap_notice(node: &Node, task: TaskId, reason: &str) -> Option<TaskLine> {
    let text = format!("warning: incomplete log stream: {reason}; trying again\n");
    Some(TaskLine {
        task,
        node: node.raw().read(|state| state.task(task)?.node_id).ok()??,
        stream: OutputStream::Stderr,
        at_ns: clock::now_ns(),
        line: text.into_bytes(),
    })
}

/// Turns `producer` into a stream of lines. It is polled as part of the stream, so it stops when the client
/// disconnects.
fn produce<F: Future + Send + 'static>(
    producer: impl FnOnce(mpsc::Sender<TaskLine>) -> F,
) -> BoxStream<'static, LogItem> {
    let (sender, mut lines) = mpsc::channel(FOLLOW_BUFFER_LINES);
    let running = producer(sender).map(|_| stream::empty()).flatten_stream();
    let lines = stream::poll_fn(move |context| lines.poll_recv(context));
    stream::select(lines.map(LogItem::Line), running).boxed()
}

fn respond(items: impl Stream<Item = LogItem> + Send + 'static, format: LogFormat) -> Response {
    let content_type = if format.multiplexed { MULTIPLEXED } else { RAW };
    let body = Body::from_stream(frames(items, format).map(Ok::<_, !>));
    ([(header::CONTENT_TYPE, content_type)], body).into_response()
}

fn has_terminal(spec: &TaskSpec) -> bool {
    spec.container_spec
        .as_ref()
        .is_some_and(|container| container.tty)
}

/// The options of `docker service logs`.
fn swarm_options(params: &Params) -> Result<LogOptions, ApiError> {
    if !matches!(params.text("until"), "" | "0") {
        return Err(ApiError::unimplemented(
            "the parameter until is not supported for services and tasks; leave it out",
        ));
    }
    options(params)
}

fn options(params: &Params) -> Result<LogOptions, ApiError> {
    let stdout = params.flag("stdout");
    let stderr = params.flag("stderr");
    if !stdout && !stderr {
        return Err(ApiError::bad_request(
            "Bad parameters: you must choose at least one stream",
        ));
    }

    let since_ns = match params.text("since") {
        "" => 0,
        text => {
            let since = clock::parse_time(text).ok_or_else(|| {
                ApiError::bad_request(format!("invalid value for \"since\": {}", truncated(text)))
            })?;
            u64::try_from(since.as_nanos()).unwrap_or(0)
        }
    };
    // As in Docker, any value that is not a number means all lines.
    let tail = params.text("tail").parse().ok();

    let mut options = LogOptions::default();
    options.follow = params.flag("follow");
    options.tail = tail;
    options.since_ns = since_ns;
    options.stdout = stdout;
    options.stderr = stderr;
    Ok(options)
}

/// How log lines are formatted in the response.
#[derive(Debug)]
struct LogFormat {
    details: bool,
    timestamps: bool,
    /// Whether each line has a header that identifies its stream. Docker omits it for tasks with a TTY.
    multiplexed: bool,
    service: ServiceId,
}

impl LogFormat {
    fn new(params: &Params, service: ServiceId, spec: &TaskSpec) -> Self {
        Self {
            details: params.flag("details"),
            timestamps: params.flag("timestamps"),
            multiplexed: !has_terminal(spec),
            service,
        }
    }
}

/// Encodes the lines. Gaps are saved for the end, because clients stop reading at the first error.
fn frames(items: impl Stream<Item = LogItem>, format: LogFormat) -> impl Stream<Item = Bytes> {
    let mut gaps = Vec::new();
    let with_end = items.map(Some).chain(stream::iter([None]));

    with_end.ready_chunks(LINES_PER_CHUNK).map(move |items| {
        let mut chunk = Vec::new();
        for item in items {
            match item {
                Some(LogItem::Line(line)) => {
                    let stream = line.stream.number();
                    add_frame(&mut chunk, stream, &format, |text| {
                        add_line(text, &line, &format);
                    });
                }
                Some(LogItem::Gap { tasks, reason }) => gaps.push(describe_gap(&tasks, &reason)),
                None if gaps.is_empty() => {}
                None => add_frame(&mut chunk, SYSTEM_ERROR, &format, |text| {
                    text.extend_from_slice(gaps_error(&gaps).as_bytes());
                }),
            }
        }
        Bytes::from(chunk)
    })
}

/// Appends what `write` writes. Docker's 8-byte header has the stream number, three zero bytes, and the big-endian
/// length.
fn add_frame(
    chunk: &mut Vec<u8>,
    stream: u8,
    format: &LogFormat,
    write: impl FnOnce(&mut Vec<u8>),
) {
    if !format.multiplexed {
        return write(chunk);
    }

    chunk.extend_from_slice(&[stream, 0, 0, 0, 0, 0, 0, 0]);
    let start = chunk.len();
    write(chunk);

    let len = u32::try_from(chunk.len() - start).unwrap_or(u32::MAX); // tasks have shorter lines
    if let Some(field) = chunk.get_mut(start - 4..start) {
        field.copy_from_slice(&len.to_be_bytes());
    }
}

/// Formats `time details line`.
fn add_line(text: &mut Vec<u8>, line: &TaskLine, format: &LogFormat) {
    // Writing to a vector cannot fail.
    if format.timestamps {
        let _ = write!(text, "{} ", clock::rfc3339_nano_fixed(line.at_ns));
    }
    if format.details {
        let _ = write!(
            text,
            "com.docker.swarm.node.id={},com.docker.swarm.service.id={},com.docker.swarm.task.id={} ",
            line.node, format.service, line.task
        );
    }
    text.extend_from_slice(&line.line);
}

/// The error with which Docker ends an incomplete log. Clients print it and fail.
fn gaps_error(gaps: &[String]) -> String {
    format!(
        "Error grabbing logs: rpc error: code = Unknown desc = warning: incomplete log stream. some logs could not be retrieved for the following reasons: {}\n",
        gaps.join(", ")
    )
}

/// `node … is not available (tasks …)`.
fn describe_gap(tasks: &[TaskId], reason: &str) -> String {
    let mut named: Vec<String> = tasks
        .iter()
        .take(MAX_NAMED_TASKS)
        .map(TaskId::to_string)
        .collect();
    if tasks.len() > MAX_NAMED_TASKS {
        named.push(format!("and {} more", tasks.len() - MAX_NAMED_TASKS));
    }
    format!("{reason} (tasks {})", named.join(" "))
}

/// Lines that are ready together go to the client together. Each can have 16 KiB.
const LINES_PER_CHUNK: usize = 32;
/// Pause before lost output is requested again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failures after which the client is warned of missing output.
const REPORTED_FAILURES: u32 = 5;
/// A request that lasts this long has outlived all response timeouts, so it must have been working.
const WORKING_REQUEST_TIME: Duration = Duration::from_secs(30);
const MAX_NAMED_TASKS: usize = 10;
/// The stream number for daemon errors.
const SYSTEM_ERROR: u8 = 3;
/// Grace period for reading a process's final lines after it exits.
const LAST_LINES_DELAY: Duration = Duration::from_millis(500);
/// The number of lines buffered for a slow client before backpressure pauses the tasks' streams.
const FOLLOW_BUFFER_LINES: usize = 256;
/// With `--tail`, how many lines a task can log while the earlier ones are being sent, and lose none.
const CATCH_UP_LINES: usize = 50_000;
const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";
const RAW: &str = "application/vnd.docker.raw-stream";

#[cfg(test)]
mod tests {
    use swarm_node::runtime::Stream;
    use swarm_state::NodeId;

    use super::*;

    fn line(stream: Stream) -> TaskLine {
        TaskLine {
            task: "ihmv6ft1qpom7orete3t0loj7".parse().unwrap(),
            node: "vdwu6vrvdjdpj8li7epy5cfze".parse::<NodeId>().unwrap(),
            stream,
            at_ns: 1_795_316_825_221_022_526,
            line: b"[::ffff:10.0.1.9]:39492: response:200\n".to_vec(),
        }
    }

    fn format(details: bool, timestamps: bool) -> LogFormat {
        let service = "trsijjxxivbaus0h3gu8k5l1r".parse().unwrap();
        LogFormat {
            details,
            timestamps,
            multiplexed: true,
            service,
        }
    }

    fn chunks(items: Vec<LogItem>, format: LogFormat) -> Vec<Bytes> {
        let chunks = frames(stream::iter(items), format).collect();
        chunks.now_or_never().unwrap()
    }

    fn frame(line: &TaskLine, format: LogFormat) -> Vec<u8> {
        chunks(vec![LogItem::Line(line.clone())], format).concat()
    }

    #[test]
    fn lines_that_are_ready_together_are_one_chunk() {
        let line = line(Stream::Stdout);
        let items = vec![LogItem::Line(line.clone()); 10];
        let expected = frame(&line, format(true, true)).repeat(10);
        assert_eq!(chunks(items, format(true, true)), [expected]);
    }

    #[test]
    fn a_line_with_details_equals_a_recorded_one() {
        let transcript = include_str!("../../../tests/transcripts/service_logs.json");
        let transcript: serde_json::Value = serde_json::from_str(transcript).unwrap();
        let exchanges = transcript["exchanges"].as_array().unwrap();
        let body = exchanges
            .iter()
            .find_map(|exchange| exchange["response"]["body"]["_base64"].as_str())
            .unwrap();
        let recorded =
            base64::Engine::decode(&base64::engine::general_purpose::STANDARD, body).unwrap();
        assert_eq!(frame(&line(Stream::Stderr), format(true, false)), recorded);
    }

    #[test]
    fn a_line_begins_with_its_time() {
        let framed = frame(&line(Stream::Stdout), format(true, true));
        assert_eq!(framed[0], 1);
        assert_eq!(
            usize::try_from(u32::from_be_bytes(framed[4..8].try_into().unwrap())).unwrap(),
            framed.len() - 8
        );
        let text = String::from_utf8(framed[8..].to_vec()).unwrap();
        assert!(
            text.starts_with("2026-11-22T03:07:05.221022526Z com.docker.swarm.node.id=vdwu"),
            "{text}"
        );
    }

    #[test]
    fn an_incomplete_log_ends_with_an_error_that_names_the_missing_tasks() {
        let line = line(Stream::Stdout);
        let gap = LogItem::Gap {
            tasks: vec![line.task],
            reason: "node n is not available".to_owned(),
        };
        let first = frame(&line, format(false, false));
        let all = chunks(vec![gap, LogItem::Line(line)], format(false, false)).concat();

        let error = all.strip_prefix(first.as_slice()).unwrap();
        assert_eq!(error[0], SYSTEM_ERROR);
        let reason = b"node n is not available (tasks ihmv6ft1qpom7orete3t0loj7)\n";
        assert!(error.ends_with(reason));
    }

    #[test]
    fn output_of_a_terminal_has_no_header() {
        let raw = frame(
            &line(Stream::Stdout),
            LogFormat {
                multiplexed: false,
                ..format(false, false)
            },
        );
        assert_eq!(raw, line(Stream::Stdout).line);
    }
}
