//! Runs the scheduler on three real nodes in this process, without root.

use std::{collections::BTreeSet, path::Path, time::Duration};

use swarm_node::{ClusterOptions, Event, Id, Node, Role};
use tokio::time::timeout;

use crate::state::{JOBS, LEADER, State};
use crate::{Result, scheduler};

#[tokio::test]
async fn another_scheduler_takes_over_and_the_former_leader_catches_up() -> Result<()> {
    let dir = tempfile::tempdir()?;
    timeout(Duration::from_secs(240), fail_over(dir.path())).await?
}

async fn fail_over(dir: &Path) -> Result<()> {
    let first = start(dir, "host1", None).await?;
    let second = start(dir, "host2", Some(&first)).await?;
    let third = start(dir, "host3", Some(&first)).await?;

    // Wait until the leader's scheduler can see the last host.
    let mut events = first.events();
    while let Some(event) = events.next().await {
        if matches!(event, Event::PeerUp(peer) if peer.hostname == "host3") {
            break;
        }
    }

    let mut hosts = BTreeSet::new();
    for job in ["a", "b", "c"] {
        hosts.insert(submit(&second, job).await?);
    }
    assert_eq!(hosts.len(), 3, "the jobs are spread over the hosts");

    let name = leader_after(&second, None).await?;
    let mut nodes = [first, second, third];
    nodes.sort_by_key(|node| node.hostname() != name);
    let [leader, survivor, _] = &nodes;

    leader.shutdown().await;
    leader_after(survivor, Some(&name)).await?;
    submit(survivor, "d").await?;

    let returned = start(dir, &name, Some(survivor)).await?;
    assert!(hosts.contains(&placement(&returned, "d").await?));
    Ok(())
}

/// Starts a host without its agent, which would need the kernel. The scheduler ends with its node.
async fn start(dir: &Path, name: &str, inviter: Option<&Node>) -> Result<Node> {
    let builder = Node::test_builder(dir.join(name)).hostname(name);
    let node = builder.start().await?;
    match inviter {
        Some(inviter) => {
            let ticket = inviter.cluster().ticket(Role::Manager).await?;
            node.join(&ticket).await?;
        }
        None => node.init(ClusterOptions::default()).await?,
    }

    let handle = node.clone();
    tokio::spawn(async move { scheduler::run(&handle).await });
    Ok(node)
}

async fn submit(node: &Node, job: &str) -> Result<Id> {
    let key = format!("{JOBS}{job}");
    let value = r#"{"network": "app", "command": ["true"]}"#;
    node.store().put(&key, value).await?;
    placement(node, job).await
}

async fn placement(node: &Node, job: &str) -> Result<Id> {
    let mut state = State::new(node);
    loop {
        state.refresh().await?;
        if let Some(host) = state.host_of(job) {
            return Ok(host);
        }
    }
}

/// Waits until a scheduler other than `former` has announced itself, and returns its host's name.
async fn leader_after(node: &Node, former: Option<&str>) -> Result<String> {
    let mut state = State::new(node);
    loop {
        state.refresh().await?;
        if let Some(name) = state.get(LEADER, "")
            && Some(name) != former
        {
            return Ok(name.to_owned());
        }
    }
}
