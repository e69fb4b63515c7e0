//! Disturbs every step of every operation in every way, and checks what is left once the worker sleeps.

mod model;
mod world;

use std::collections::BTreeSet;

use serde_json::{from_value, json};

use self::model::{Change, FULL, Model};
use self::world::{Fault, Flaw, World};
use super::plan::{Action, Namespace};
use crate::api::app::records::{Endpoint, Record, Request};
use crate::api::error::ApiError;

#[test]
fn no_single_fault_does_harm() {
    let sweep = Sweep::run(&STORIES, None, 1);
    assert_eq!(sweep.violations.first(), None);
    assert!(sweep.trials > 5000, "{}", sweep.trials);
}

#[test]
#[ignore = "the long form takes a few minutes"]
fn two_faults_in_quick_succession_do_no_harm() {
    assert_eq!(Sweep::run(&STORIES, None, 2).violations.first(), None);
}

#[test]
fn the_checks_find_the_faults_of_the_former_design() {
    for (flaw, story, expected) in [
        (
            Flaw::CountsAttachments,
            "create, start, join bridge",
            "it runs without its network",
        ),
        (
            Flaw::CountsAttachments,
            "create bridge, start, disconnect net, rejoin",
            "it runs without its network",
        ),
        (
            Flaw::TrustsRecordedBridges,
            "create bridge, start, leave bridge",
            "its bridges differ from its record",
        ),
        (Flaw::NeedsAnswerToCreate, "create", "it cannot be started"),
        (
            Flaw::PrefersPauseNamespace,
            "create, start, kill-pause, restart in-one-step",
            "it runs without its network",
        ),
        (
            Flaw::TakesDeadPauseForReboot,
            "create, start, start",
            "a stop was undone",
        ),
        (
            Flaw::ForgetsPolicyAfterFailure,
            "create, start, reboot without-disk, reboot",
            "its restart policy is not applied",
        ),
        (
            Flaw::NeverRetries,
            "create bridge, start, rename",
            "it runs without its network",
        ),
    ] {
        let violations = Sweep::run(&[story], Some(flaw), 1).violations;
        let found = BTreeSet::from_iter(violations.into_iter().map(|(violation, _)| violation));
        assert!(found.contains(expected), "{flaw:?}: {found:?}");
    }
}

#[test]
fn a_new_daemon_leaves_settled_containers_alone() {
    for story in STORIES {
        let (mut world, last) = prepare(story, false, None);
        trial(&mut world, last).unwrap();

        world.actions.clear();
        world.record.clone_from(&world.saved);
        world.pass(None, true);
        assert_eq!(world.actions, [], "{story}");
    }
}

#[test]
fn a_single_crash_is_left_to_the_engine() {
    for is_podman in [false, true] {
        let (mut world, last) = prepare("create bridge, start, fail", is_podman, None);
        operate(&mut world, last);
        world.settle().unwrap();

        assert_eq!(world.actions, []);
        assert_eq!(world.model.runs, 2);
        assert_eq!(world.model.container.unwrap().restart_count, 1);
    }
}

#[test]
fn in_a_crash_loop_docker_restarts_the_container_in_a_new_namespace() {
    let (mut world, last) = prepare("create bridge, start, fail-again", false, None);
    operate(&mut world, last);
    world.pass(None, false);
    assert!(
        world.model.is_withdrawn(),
        "its name resolves during the back-off"
    );

    world.settle().unwrap();
    check_state(&world).unwrap();
    assert_eq!((world.model.runs, world.model.inherited_runs), (2, 0));
    assert!(!world.actions.contains(&Action::Resume));
}

#[test]
fn in_a_crash_loop_we_stop_and_start_a_container_of_podman() {
    let (mut world, last) = prepare("create bridge, start, fail-again", true, None);
    operate(&mut world, last);
    world.settle().unwrap();

    check_state(&world).unwrap();
    assert_eq!((world.model.runs, world.model.inherited_runs), (3, 1));
}

#[test]
fn a_stop_that_podman_has_ignored_is_repeated() {
    for (request, runs_afterwards) in [(Request::StopAgain, false), (Request::StopAndStart, true)] {
        let (mut world, last) = prepare("create bridge, start", true, None);
        operate(&mut world, last);
        let namespace = world.model.number_of(Namespace::Own);

        world.model.ignores_stop = true;
        assert_eq!(world.pass(Some(request), true), Some(Ok(())));
        world.settle().unwrap();

        check_state(&world).unwrap();
        assert_eq!(world.model.is_running(), runs_afterwards);
        assert_ne!(world.model.number_of(Namespace::Own), namespace);
    }
}

#[test]
fn ports_that_were_ours_cost_one_restart_when_the_node_leaves() {
    let (mut world, last) = prepare("create bridge, start", false, None);
    operate(&mut world, last);
    world.model.lacks_ports = true;

    // `swarm leave` waits for the first pass.
    world.pass(None, true);
    world.settle().unwrap();

    check_state(&world).unwrap();
    assert_eq!((world.model.runs, world.model.lacks_ports), (2, false));
}

#[derive(Default)]
struct Sweep {
    trials: usize,
    /// Each with the story and the faults that have led to it.
    violations: Vec<(&'static str, String)>,
}

impl Sweep {
    fn run(stories: &[&str], flaw: Option<Flaw>, depth: usize) -> Self {
        let mut sweep = Self::default();
        for story in stories {
            for is_podman in [false, true] {
                let (world, last) = prepare(story, is_podman, flaw);
                sweep.explore(story, &world, last, depth);
            }
        }
        println!(
            "{flaw:?}: {} violations in {} trials",
            sweep.violations.len(),
            sweep.trials
        );
        sweep
    }

    /// Runs an operation with the world's faults, and then with up to `depth` more.
    fn explore(&mut self, story: &str, before: &World, operation: &str, depth: usize) {
        let mut world = before.clone();
        let result = trial(&mut world, operation);
        let calls = world.calls;
        self.trials += 1;
        if let Err(violation) = result.and_then(|()| check_afterlife(&mut world)) {
            let World { model, actions, .. } = world;
            let trace = format!("{story}; {:?}; {actions:?}; {model:?}", before.faults);
            self.violations.push((violation, trace));
        }

        let later = before
            .faults
            .keys()
            .last()
            .map_or(1..=calls, |call| call + 1..=calls.min(call + 3));
        for call in later.filter(|_| depth > 0) {
            for fault in FAULTS {
                let mut world = before.clone();
                world.faults.insert(call, fault);
                self.explore(story, &world, operation, depth - 1);
            }
        }
    }
}

/// Plays a story up to its last operation, which it returns.
fn prepare(story: &str, is_podman: bool, flaw: Option<Flaw>) -> (World, &str) {
    let mut world = World::new(Model::new(is_podman, story.starts_with("create")));
    world.flaw = flaw;

    let mut operations = Vec::from_iter(story.split(", "));
    let last = operations.pop().unwrap();
    for operation in operations {
        assert!(
            operate(&mut world, operation).is_none_or(|answer| answer.is_ok()),
            "{story}"
        );
        world.settle().unwrap();
    }
    world.calls = 0;
    world.actions.clear();
    (world, last)
}

/// Does what a user and the request's handler would do.
fn operate(world: &mut World, operation: &str) -> Option<Result<(), ApiError>> {
    let (verb, object) = operation.split_once(' ').unwrap_or((operation, ""));
    let request = match verb {
        "create" => {
            let record = world.record.insert(Record::default());
            record.settings.get_or_insert_default();
            record.endpoints.push(overlay("net"));
            if !object.is_empty() {
                record
                    .engine_endpoints
                    .entry(object.to_owned())
                    .or_default();
            }
            Request::Create
        }
        "connect" => {
            world.record.get_or_insert_default().container = "id".to_owned();
            Request::ConnectOverlay(overlay(object).into())
        }
        "start" if world.record.is_none() => return Some(world.model.start(false)),
        "start" => Request::Start,
        "restart" if object.is_empty() && world.model.container.as_ref()?.has_pause => {
            Request::StopAndStart
        }
        "restart" => Request::Restart,
        "console" if world.model.is_podman => Request::Console,
        "console" => return None,
        "disconnect" => Request::DisconnectOverlay(object.to_owned()),
        "join" => Request::ConnectEngineNetwork(object.to_owned(), Box::default()),
        "leave" => Request::DisconnectEngineNetwork(object.to_owned()),
        "stop" => {
            if object == "while-blocked" {
                world.change(Change::RestartEngine);
            }
            world.pass(Some(Request::Stop), true)?.ok()?;
            world.change(Change::Stop);
            world.stopped_at = Some(world.model.runs);
            world.pass(None, true);
            return Some(Ok(()));
        }
        _ => {
            world.model.lacks_disk = object == "without-disk";
            world.change(match verb {
                "reboot" => Change::RestartEngine,
                "fail" => Change::Fail,
                "fail-again" => Change::FailAgain,
                "failed-start" => Change::FailedStart,
                "rm" => Change::Remove,
                "rename" => Change::Rename,
                "rejoin" => Change::Rejoin,
                "kill-pause" => Change::KillPause,
                "remove-pause" => Change::RemovePause,
                _ => panic!("no operation {verb}"),
            });
            return None;
        }
    };
    world.pass(Some(request), true)
}

/// Runs an operation, and checks that its answer is true and that the container ends up as it should.
fn trial(world: &mut World, operation: &str) -> Result<(), &'static str> {
    let before = world.model.clone();
    let answer = operate(world, operation);
    let runs_at_answer = world.model.runs;
    world.settle()?;
    check_state(world)?;

    let faults = Vec::from_iter(world.faults.values().copied());
    let is_alone = world.is_alone();
    let is_done = answer == Some(Ok(()));
    let is_refused = matches!(&answer, Some(Err(error)) if !error.is_inconclusive() && !error.message.contains("may still"));
    if faults.is_empty() && answer.is_some() {
        ensure(
            is_done != operation.ends_with(FULL),
            "the answer is wrong without any fault",
        )?;
    }

    let model = &world.model;
    if faults.is_empty() && answer.is_some() {
        let has_inherited = model.inherited_runs > before.inherited_runs;
        ensure(!has_inherited, "a start has inherited a namespace")?;
    }

    let record = world.record.clone().unwrap_or_default();
    let (verb, network) = operation.split_once(' ').unwrap_or((operation, ""));
    let is_member = record.endpoint(network).is_some()
        || record.engine_endpoints.contains_key(network)
        || (!record.has_pause() && model.joined.contains_key(network));
    match verb {
        _ if model.container.is_none() && !is_alone => {}
        "connect" | "join" if is_done || is_refused => {
            ensure(is_member == is_done, "the answer is untrue")?
        }
        "disconnect" | "leave" if is_done => ensure(!is_member, "the answer is untrue")?,
        "create" if is_done || faults.is_empty() => {
            ensure(model.container.is_some() == is_done, "the answer is untrue")?
        }
        "start" | "restart" if is_done && is_alone => {
            ensure(model.is_running(), "the answer is untrue")?
        }
        "restart"
            if !is_refused
                && is_alone
                && before.is_running()
                && network.is_empty()
                && !faults.contains(&Fault::Refuse) =>
        {
            ensure(model.is_running(), "a restart has only stopped it")?
        }
        "start" if is_refused && !before.is_running() && !faults.contains(&Fault::Refuse) => {
            ensure(
                runs_at_answer == before.runs,
                "the program has run, but its start has failed",
            )?;
        }
        _ => {}
    }

    check_runs(world, &before, operation, is_done)
}

/// Checks how often the program has run, and in which namespace.
fn check_runs(
    world: &World,
    before: &Model,
    operation: &str,
    is_done: bool,
) -> Result<(), &'static str> {
    let model = &world.model;
    let record = world.record.clone().unwrap_or_default();
    let (verb, network) = operation.split_once(' ').unwrap_or((operation, ""));
    let faults = Vec::from_iter(world.faults.values().copied());

    // In a crash loop, the engine may start the program at any moment, and we may restart it once more.
    if verb == "fail-again" {
        let has_pause = model.number_of(Namespace::Own) == model.number_of(Namespace::OfPause);
        let is_only_late = faults
            .iter()
            .all(|fault| *fault == Fault::Outside(Change::Retry));
        return ensure(
            has_pause || !is_only_late,
            "it runs without its pause container",
        );
    }

    // A request that arrives after we have given up on it is as unpredictable as someone else's.
    if world.is_alone() && (faults.len() < 2 || !faults.contains(&Fault::Delay)) {
        let forwards = world
            .actions
            .iter()
            .filter(|action| **action == Action::Forward);
        ensure(
            forwards.count() <= 1 && model.runs <= before.runs + 1,
            "the program has run twice",
        )?;

        let had_pause = before.number_of(Namespace::Own) == before.number_of(Namespace::OfPause);

        // A restart in one step has to take the pause container away before the engine is asked.
        let keeps_pause = !verb.ends_with("-pause") && (is_done || network != "in-one-step");
        if had_pause && record.has_pause() && model.is_running() && keeps_pause {
            ensure(
                model.early_runs == 0,
                "the program has started before its network",
            )?;
            let has_pause = model.number_of(Namespace::Own) == model.number_of(Namespace::OfPause);
            ensure(has_pause, "it runs without its pause container")?;
        }
    }
    Ok(())
}

fn check_state(world: &World) -> Result<(), &'static str> {
    let model = &world.model;
    let (Some(program), Some(record)) = (&model.container, &world.record) else {
        let is_clean = model.pause.is_none() && model.network.is_none() && world.saved.is_none();
        return ensure(
            is_clean && world.record.is_none(),
            "something is left behind",
        );
    };

    ensure(
        world.stopped_at.is_none_or(|runs| runs == model.runs),
        "a stop was undone",
    )?;
    let is_wanted = program.is_wanted
        && record.stopped_after != Some(model.runs.to_string())
        && !world.has_given_up;
    ensure(
        program.is_running || !is_wanted,
        "its restart policy is not applied",
    )?;

    let expected = program.namespace.filter(|_| program.is_running);
    match expected.map(|namespace| model.complete(record, namespace)) {
        None => ensure(model.network.is_none(), "a stopped container has addresses")?,
        network => ensure(model.network == network, "it runs without its network")?,
    }

    if let Some(pause) = model
        .pause
        .as_ref()
        .filter(|pause| pause.namespace.is_some())
    {
        ensure(
            pause.namespace == program.namespace,
            "a pause container runs alone",
        )?;

        let joined = model
            .joined
            .iter()
            .filter(|(network, _)| *network != "none");
        let wanted = record
            .engine_endpoints
            .keys()
            .map(|network| (network, &program.name));
        ensure(
            !program.is_running || joined.eq(wanted),
            "its bridges differ from its record",
        )?;
    }
    Ok(())
}

/// Whatever has happened, the container can be started and removed.
fn check_afterlife(world: &mut World) -> Result<(), &'static str> {
    world.faults.clear();
    world.model.lacks_disk = false;

    if world.model.container.is_some() {
        ensure(
            operate(world, "start") == Some(Ok(())),
            "it cannot be started",
        )?;
        check_state(world)?;
    }

    operate(world, "rm");
    world.settle()?;
    check_state(world)
}

fn ensure(condition: bool, violation: &'static str) -> Result<(), &'static str> {
    condition.then_some(()).ok_or(violation)
}

fn overlay(name: &str) -> Endpoint {
    let id = "trsijjxxivbaus0h3gu8k5l1r";
    let network =
        json!({"Id": id, "Name": name, "Encrypted": false, "Internal": false, "Subnets": []});
    from_value(json!({"network": network})).unwrap()
}

/// The last operation of each is disturbed. Without `create`, the container has no pause container.
const STORIES: [&str; 38] = [
    "create",
    "create bridge",
    "create full",
    "create bridge, start",
    "create, console",
    "create, console, start",
    "create, start, start",
    "create, start, restart",
    "create, start, stop, restart",
    "create bridge, start, restart in-one-step",
    "create, start, fail",
    "create bridge, start, fail-again",
    "create, start, fail-again, fail-again",
    "create, start, stop",
    "create, start, stop while-blocked",
    "create, start, stop, start",
    "create, start, stop, reboot",
    "create, start, stop, failed-start",
    "create, start, rm",
    "create bridge, start, rename",
    "create, start, connect second",
    "create, start, connect full",
    "create, start, join bridge",
    "create, start, join full",
    "create bridge, start, leave bridge",
    "create bridge, start, disconnect net",
    "create bridge, start, disconnect net, rejoin",
    "create bridge, remove-pause, start",
    "create, start, kill-pause, start",
    "create, start, kill-pause, restart",
    "create bridge, start, reboot",
    "create, start, reboot without-disk, reboot",
    "start, connect net",
    "connect net, start",
    "start, connect net, restart",
    "start, connect net, join bridge",
    "start, connect net, join bridge, leave bridge",
    "start, connect net, disconnect net",
];

const FAULTS: [Fault; 14] = [
    Fault::Crash,
    Fault::Refuse,
    Fault::LoseAnswer,
    Fault::Delay,
    Fault::Outside(Change::Exit),
    Fault::Outside(Change::Retry),
    Fault::Outside(Change::Stop),
    Fault::Outside(Change::StopAll),
    Fault::Outside(Change::Remove),
    Fault::Outside(Change::Rename),
    Fault::Outside(Change::KillPause),
    Fault::Outside(Change::RemovePause),
    Fault::Outside(Change::RestartEngine),
    Fault::Outside(Change::Rejoin),
];
