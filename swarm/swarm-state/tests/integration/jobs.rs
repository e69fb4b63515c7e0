//! Jobs: tasks run until they have completed. Each update starts a new run.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{Task, TaskState};
use swarm_state::spec::Availability;
use swarm_state::{ServiceId, TaskCounts};

use crate::support::World;

#[test]
fn a_replicated_job_runs_until_enough_tasks_have_completed() {
    let mut world = World::new(3);
    let job = create_job(
        &mut world,
        "sleep",
        json!({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}}),
    );
    let mut completed = 0;
    while completed < 5 {
        world.settle();
        let running: Vec<_> = world
            .running(job)
            .iter()
            .map(|task| (task.slot, task.id))
            .collect();
        assert_eq!(
            running.len(),
            2.min(5 - completed),
            "after {completed} completions"
        );
        assert_eq!(counts(&world, job), [running.len(), 2, completed]);
        assert!(
            running.iter().all(|(slot, _)| *slot < 5),
            "slots are counted from 0: {running:?}"
        );
        world.report(running[0].1, TaskState::Complete);
        completed += 1;
    }
    world.run_for(Duration::from_secs(600));
    assert_eq!(counts(&world, job), [0, 2, 5]);
    assert_eq!(slots(&world, job, 0), [0, 1, 2, 3, 4]);
}

#[test]
fn an_update_runs_a_job_again() {
    for mode in [
        json!({"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}}),
        json!({"GlobalJob": {}}),
    ] {
        let mut world = World::new(3);
        let job = create_job(&mut world, "true", mode);
        world.run_for(Duration::from_secs(60));
        let status = world
            .state
            .service(job)
            .unwrap()
            .job_status
            .clone()
            .unwrap();
        assert_eq!((status.iteration, counts(&world, job)[2]), (0, 3));
        world.update_service(job, |spec| spec.task_template.force_update += 1);
        assert_eq!(
            counts(&world, job)[2],
            0,
            "completions of the previous run do not count"
        );
        world.run_for(Duration::from_secs(60));
        let status = world
            .state
            .service(job)
            .unwrap()
            .job_status
            .clone()
            .unwrap();
        assert_eq!((status.iteration, counts(&world, job)[2]), (1, 3));
        assert!(status.last_execution > world.state.service(job).unwrap().meta.created_at);
        assert_eq!(slots(&world, job, 1).len(), 3);
    }
}

#[test]
fn an_update_stops_the_present_run() {
    let mut world = World::new(2);
    let job = create_job(
        &mut world,
        "sleep",
        json!({"ReplicatedJob": {"MaxConcurrent": 2}}),
    );
    world.settle();
    let first: Vec<_> = world.running(job).iter().map(|task| task.id).collect();
    world.update_service(job, |spec| spec.task_template.force_update += 1);
    world.run_for(Duration::from_secs(60));
    let second: Vec<_> = world.running(job).iter().map(|task| task.id).collect();
    assert_eq!((first.len(), second.len()), (2, 2));
    assert!(
        first
            .iter()
            .all(|task| world.state.task(*task).is_none() && !second.contains(task))
    );
}

#[test]
fn completed_tasks_are_kept_whatever_the_history_limit_is() {
    let mut world = World::with(1, |cluster| {
        cluster.spec.orchestration.task_history_retention_limit = Some(0)
    });
    let job = create_job(
        &mut world,
        "true",
        json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 2}}),
    );
    world.run_for(Duration::from_secs(600));
    assert_eq!(
        (slots(&world, job, 0), counts(&world, job)[2]),
        (vec![0, 1], 2)
    );
}

#[test]
fn a_failed_task_of_a_job_is_restarted_in_its_slot() {
    let mut world = World::new(1);
    let job = create_job(&mut world, "sleep", json!({"ReplicatedJob": {}}));
    world.settle();
    let failed = world.running(job)[0].id;
    world.report(failed, TaskState::Failed);
    world.run_for(Duration::from_secs(10));
    let running = world.running(job);
    assert_eq!(
        (running.len(), running[0].slot, running[0].id == failed),
        (1, 0, false)
    );
}

#[test]
fn a_global_job_runs_once_on_each_node_that_accepts_tasks() {
    for availability in [Availability::Pause, Availability::Drain] {
        let mut world = World::new(3);
        let late = world.nodes[2];
        world.set_availability(late, availability);
        let job = create_job(&mut world, "true", json!({"GlobalJob": {}}));
        world.run_for(Duration::from_secs(60));
        assert_eq!(counts(&world, job)[2], 2, "{availability:?}");
        world.set_availability(late, Availability::Active);
        world.run_for(Duration::from_secs(60));
        assert_eq!(
            (counts(&world, job)[2], slots(&world, job, 0).len()),
            (3, 3),
            "{availability:?}"
        );
    }
}

fn create_job(world: &mut World, image: &str, mode: Value) -> ServiceId {
    world.create_service(json!({
        "Name": "job", "TaskTemplate": {"ContainerSpec": {"Image": image}}, "Mode": mode,
    }))
}

/// Running, desired and completed tasks.
fn counts(world: &World, job: ServiceId) -> [usize; 3] {
    let TaskCounts {
        running,
        desired,
        completed,
    } = world.state.task_counts(world.state.service(job).unwrap());
    [running, desired, completed].map(|count| usize::try_from(count).unwrap())
}

/// The slots of a run's tasks.
fn slots(world: &World, job: ServiceId, iteration: u64) -> Vec<u64> {
    let tasks = world
        .state
        .tasks_of(job)
        .filter(|task: &&Task| task.job_iteration == Some(iteration));
    let mut slots: Vec<u64> = tasks.map(|task| task.slot).collect();
    slots.sort_unstable();
    slots
}
