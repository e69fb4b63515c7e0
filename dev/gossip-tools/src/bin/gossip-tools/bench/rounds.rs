//! Runs the clusters alternately and collects the results.

use std::error::Error;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::sleep;

use super::args::{Args, ClusterKind};
use super::cluster::{Cluster, Times};
use super::process;
use super::report::{Metric, Report};
use super::usage;

pub(crate) async fn run(args: &Args) -> Result<Report, Box<dyn Error>> {
    let mut report = Report::new(args.nodes(), args.rounds);
    let clusters = available(args, &mut report)?;

    for round in 1..=args.rounds {
        // A drift of the host's speed must not favour one kind.
        let mut order = clusters.clone();
        if round % 2 == 0 {
            order.reverse();
        }
        for cluster in order {
            eprint!("round {round} of {}, {:<7}", args.rounds, cluster.name());
            measure(args, cluster, &mut report).await?;
            eprintln!("; load {:.1}", usage::load().unwrap_or(f64::NAN));
        }
    }

    Ok(report)
}

/// The requested clusters whose programs are installed.
fn available(args: &Args, report: &mut Report) -> Result<Vec<ClusterKind>, Box<dyn Error>> {
    let serf = Command::new("serf")
        .arg("version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let has_serf = serf.is_ok_and(|status| status.success());

    let mut clusters = Vec::new();
    for cluster in &args.peers {
        if cluster.needs_serf() && !has_serf {
            eprintln!("left out: {} (install serf)", cluster.name());
            report.skipped.push(cluster.name());
        } else if !clusters.contains(cluster) {
            clusters.push(*cluster);
        }
    }

    if clusters.iter().any(|cluster| *cluster != ClusterKind::Serf) {
        process::agent_program()?;
    }
    Ok(clusters)
}

async fn measure(
    args: &Args,
    kind: ClusterKind,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let mut cluster = Cluster::start(kind, args.nodes()).await?;

    let before = cluster.usage();
    let join = cluster.join_all().await?;
    let usage = cluster.usage().since(before);
    add_times(report, kind, Metric::StormLast, &join, "a join");
    report.add(kind, Metric::StormP50, join.percentile(50));
    report.add(kind, Metric::StormP99, join.percentile(99));
    report.add(
        kind,
        Metric::StormBytes,
        usage.bytes / 1000.0 / args.nodes() as f64,
    );
    report.add(
        kind,
        Metric::StormProcessor,
        1000.0 * usage.processor / args.nodes() as f64,
    );
    eprint!("; storm {:.2} s", join.last());

    sleep(Duration::from_secs(args.settle.into())).await;
    if args.idle > 0 {
        let idle = cluster.idle(Duration::from_secs(args.idle.into())).await;
        report.add(kind, Metric::IdleRss, idle.memory.rss);
        report.add(kind, Metric::IdlePss, idle.memory.pss);
        report.add(kind, Metric::IdleProcessor, idle.processor);
        report.add(kind, Metric::IdleBytes, idle.bytes);
        report.add(kind, Metric::IdlePackets, idle.packets);
        report.add(kind, Metric::IdleSuspicions, idle.false_suspicions as f64);
        eprint!(
            "; idle {:.1} MiB, {:.3} %, {:.0} B/s",
            idle.memory.rss, idle.processor, idle.bytes
        );
    }

    let pause = Duration::from_secs(args.settle.min(3).into());
    for _ in 0..args.kills {
        if cluster.running() > 2 {
            let kill = cluster.kill(pause).await?;
            add_times(report, kind, Metric::KillLast, &kill, "a failure");
            report.add(kind, Metric::KillFirst, kill.first());
            eprint!("; kill {:.2} s", kill.last());
        }
    }

    let event = cluster.send_event().await?;
    add_times(report, kind, Metric::EventLast, &event, "a user event");

    if cluster.running() > 1 {
        let leave = cluster.leave().await?;
        add_times(report, kind, Metric::LeaveLast, &leave, "a leaving agent");
    }

    cluster.events.clear();
    report.add(
        kind,
        Metric::FalseDeaths,
        cluster.events.false_deaths as f64,
    );
    report.add(kind, Metric::Load, usage::load().unwrap_or(f64::NAN));
    cluster.end().await;
    Ok(())
}

/// Adds the time of the last observer, and a failure if some observers are missing.
fn add_times(
    report: &mut Report,
    cluster: ClusterKind,
    metric: Metric,
    times: &Times,
    event: &str,
) {
    report.add(cluster, metric, times.last());
    if !times.is_complete {
        let name = cluster.name();
        let seconds = times.last();
        report.failures.push(format!(
            "{name}: {event} is not known to all after {seconds:.0} s"
        ));
    }
}
