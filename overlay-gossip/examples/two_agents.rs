//! Two agents on the loopback interface: one joins the other, reads its record, and sees it leave.
#![allow(clippy::print_stdout, reason = "prints to the terminal")]

use std::error::Error;
use std::time::Duration;

use overlay_gossip::tokio::Agent;
use overlay_gossip::{Config, Event, NetworkId, NodeName, Phase, Profile};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // Port 0 picks a free port. On a real network, bind to the host's address and port 7946.
    let addr = "127.0.0.1:0".parse()?;
    let config_a = Config::new(NodeName::new("a")?, Profile::Fast);
    let config_b = Config::new(NodeName::new("b")?, Profile::Fast);
    let (a, mut events_of_a) = Agent::bind(config_a, addr).await?;
    let (b, _events_of_b) = Agent::bind(config_b, addr).await?;
    b.join(vec![a.local_addr()]);

    // A record reaches only the members that have joined its network.
    let web = NetworkId::new("web")?;
    a.join_network(web.clone());
    b.publish(
        web.clone(),
        "endpoints",
        "task-1",
        Phase::Ready,
        "10.0.9.2".into(),
    )
    .await?;

    while a.records(&web, "endpoints").is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for record in a.records(&web, "endpoints").iter() {
        println!(
            "a has {} of {}: {:?}",
            record.key, record.owner, record.value
        );
    }

    b.leave().await;
    while let Some(event) = events_of_a.recv().await {
        println!("a reports {event:?}");
        if matches!(event, Event::MemberLeft { .. }) {
            break;
        }
    }

    Ok(())
}
