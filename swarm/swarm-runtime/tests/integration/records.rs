//! What a runtime makes of the files of an earlier daemon, and what it leaves behind itself.

use std::{fs, path::Path, time::Duration};

use futures_util::TryStreamExt;
use swarm_runtime::{
    EngineChoice, EngineConfig, EngineRuntime, FunctionRuntime, LaunchSpec, LogOptions, NetNs,
    ProcessRuntime, Stream, TaskExit, TaskRuntime,
};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_files_of_version_0_3_are_loaded() {
    assert_samples_are_loaded("0.3").await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_files_of_version_0_4_are_loaded() {
    assert_samples_are_loaded("0.4").await;
}

async fn assert_samples_are_loaded(version: &str) {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/{version}/tasks"));
    let task = "6s0v70ddw3p5iu0y8kkbc7qsa";
    let runtime = ProcessRuntime::new(root.clone());
    assert_eq!(runtime.ended().await, [task]);
    assert_eq!(runtime.past_exit(task).await, Some(TaskExit::new(7)));

    let mut options = LogOptions::default();
    options.stdout = true;
    options.stderr = true;
    let reader = runtime.logs(task, options).await.unwrap();
    let lines: Vec<_> = reader
        .map_ok(|entry| (entry.stream, entry.line))
        .try_collect()
        .await
        .unwrap();
    assert_eq!(
        lines,
        [
            (Stream::Stdout, b"out\n".to_vec()),
            (Stream::Stderr, b"err\n".to_vec())
        ]
    );

    // Every field has a default, so a renamed one would be lost silently.
    let json = fs::read(root.join(task).join("launch.json")).unwrap();
    let launch: LaunchSpec = serde_json::from_slice(&json).unwrap();
    let loaded = serde_json::to_value(launch).unwrap();
    let stored: serde_json::Map<_, _> = serde_json::from_slice(&json).unwrap();
    for (field, value) in &stored {
        assert_eq!(loaded.get(field), Some(value), "{field}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_directory_that_cannot_be_listed_does_not_count_as_empty() {
    for name in ["tasks", "containers"] {
        let data_dir = tempfile::tempdir().unwrap();
        let blocker = data_dir.path().join(name);
        fs::write(&blocker, "").unwrap();

        let runtime = without_a_working_engine(data_dir.path()).await;
        let error = runtime.adopt().await.unwrap_err().to_string();
        assert!(error.contains(blocker.to_str().unwrap()), "{error}");

        fs::remove_file(blocker).unwrap();
        assert!(runtime.adopt().await.unwrap().is_empty());
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn dropping_a_runtime_ends_its_background_tasks() {
    let data_dir = tempfile::tempdir().unwrap();
    let runtime = without_a_working_engine(data_dir.path()).await;
    runtime.recover().await.unwrap();
    let metrics = Handle::current().metrics();
    assert!(metrics.num_alive_tasks() > 0);

    drop(runtime);
    let ended = timeout(Duration::from_secs(10), async {
        while metrics.num_alive_tasks() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    });
    ended.await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_function_that_has_panicked_is_not_adopted() {
    let runtime = FunctionRuntime::new().with_image("faulty", |_| async { panic!("a bug") });
    let mut launch = LaunchSpec::default();
    launch.task = "task".into();
    launch.image = "faulty".into();
    runtime
        .start(&launch, &NetNs::current().unwrap())
        .await
        .unwrap();

    // Without the right to enter a namespace, it fails before it can panic.
    assert_ne!(runtime.wait("task").await.code, 0);
    assert!(runtime.adopt().await.unwrap().is_empty());
    assert_eq!(runtime.ended().await, ["task"]);
}

async fn without_a_working_engine(data_dir: &Path) -> EngineRuntime {
    let mut config = EngineConfig::new(data_dir);
    config.engine = EngineChoice::Socket(data_dir.join("missing.sock"));
    EngineRuntime::connect(config).await
}
