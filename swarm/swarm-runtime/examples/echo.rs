//! A custom runtime whose tasks log their arguments and exit.
#![expect(clippy::print_stdout, reason = "an example")]

use std::{collections::BTreeMap, io, sync::Mutex, time::Duration};

use futures_util::{FutureExt, TryStreamExt, future::BoxFuture, stream};
use swarm_runtime::{
    LaunchSpec, LogEntry, LogOptions, LogReader, NetNs, RunningTask, RuntimeError, Stream,
    TaskExit, TaskRuntime,
};

#[derive(Debug, Default)]
struct EchoRuntime {
    output: Mutex<BTreeMap<String, Vec<LogEntry>>>,
}

impl TaskRuntime for EchoRuntime {
    fn check(&self, _: &LaunchSpec) -> Result<(), RuntimeError> {
        Ok(())
    }

    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        _: &'a NetNs, // a real runtime starts its workload in this network namespace
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        let lines = launch
            .args
            .iter()
            .map(|arg| LogEntry::new(0, Stream::Stdout, format!("{arg}\n")));
        let mut output = self.output.lock().expect("no thread has panicked");
        output.insert(launch.task.clone(), lines.collect());

        let running = RunningTask::new(std::process::id(), format!("{:0>64}", output.len()));
        async { Ok(running) }.boxed()
    }

    fn wait<'a>(&'a self, _: &'a str) -> BoxFuture<'a, TaskExit> {
        async { TaskExit::new(0) }.boxed()
    }

    fn stop<'a>(&'a self, task: &'a str, _: &'a str, _: Duration) -> BoxFuture<'a, TaskExit> {
        self.wait(task)
    }

    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()> {
        let mut output = self.output.lock().expect("no thread has panicked");
        output.remove(task);
        async {}.boxed()
    }

    fn logs<'a>(
        &'a self,
        task: &'a str,
        options: LogOptions,
    ) -> BoxFuture<'a, io::Result<LogReader>> {
        async move {
            let output = self.output.lock().expect("no thread has panicked");
            let earlier = output.get(task).ok_or(io::ErrorKind::NotFound)?;

            // The task has ended, so there are no later lines to follow.
            Ok(LogReader::select(options, earlier.clone(), stream::empty()))
        }
        .boxed()
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let runtime = EchoRuntime::default();
    let mut launch = LaunchSpec::default();
    launch.task = "first".to_owned();
    launch.args = ["one", "two", "three"].map(String::from).into();
    runtime.start(&launch, &NetNs::current()?).await?;

    let mut last_two = LogOptions::default();
    last_two.stdout = true;
    last_two.tail = Some(2);
    let mut reader = runtime.logs("first", last_two).await?;
    while let Some(entry) = reader.try_next().await? {
        print!("{}", String::from_utf8_lossy(&entry.line));
    }
    Ok(())
}
