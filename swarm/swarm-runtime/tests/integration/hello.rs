//! The built-in server.

use std::time::Duration;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use swarm_runtime::{LaunchSpec, NetNs, ProcessRuntime, TaskExit, TaskRuntime};
use tokio::time::timeout;

#[test(namespaces)]
#[tokio::main(flavor = "current_thread")]
async fn a_stop_signal_right_after_the_start_is_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = ProcessRuntime::new(dir.path().to_owned());
    let netns = NetNs::create().unwrap();

    for attempt in 0..10 {
        let mut launch = LaunchSpec::default();
        launch.task = format!("task{attempt}");
        launch.image = "hello".to_owned();
        let running = runtime.start(&launch, &netns).await.unwrap();

        // `stop` first writes a file, which would often give the program enough time.
        kill(Pid::from_raw(running.pid.cast_signed()), Signal::SIGTERM).unwrap();
        let exit = timeout(Duration::from_secs(30), runtime.wait(&launch.task)).await;
        runtime.stop(&launch.task, "KILL", Duration::ZERO).await;
        assert_eq!(exit, Ok(TaskExit::new(0)));
    }
}
