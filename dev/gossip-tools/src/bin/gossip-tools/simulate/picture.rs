//! An SVG picture: the time until all nodes agree, and their traffic, by the size of the cluster.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use gossip_tools::sim::scenario::{Plan, Scenario};

use super::args::Args;

#[derive(Debug)]
struct Curve {
    label: &'static str,
    color: &'static str,
    /// Number of nodes, and the value.
    points: Vec<(f64, f64)>,
}

struct Axes {
    title: &'static str,
    unit: &'static str,
    left: f64,
    min_value: f64,
    max_value: f64,
}

impl Axes {
    /// 10 to 10,000 nodes on a logarithmic scale.
    fn x(&self, nodes: f64) -> f64 {
        self.left + 340.0 * (nodes / 10.0).log10() / 3.0
    }

    fn y(&self, value: f64) -> f64 {
        let ratio = value.clamp(self.min_value, self.max_value) / self.min_value;
        let share = ratio.log10() / (self.max_value / self.min_value).log10();
        300.0 - 230.0 * share
    }
}

/// Simulates clusters of different sizes and writes the picture.
pub(crate) fn draw(file: &Path, args: &Args) -> Result<(), Box<dyn Error>> {
    let mut sizes = vec![10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000];
    sizes.retain(|nodes| *nodes <= args.nodes);

    let mut times = Vec::new();
    for (scenario, metric, label, color, max_nodes) in [
        (
            Scenario::JoinStorm,
            "last_pair",
            "all join at once",
            "#b8540b",
            1000,
        ),
        (
            Scenario::Newcomer,
            "last_knows",
            "one joins",
            "#2f7d32",
            usize::MAX,
        ),
        (
            Scenario::Crash,
            "last_knows",
            "a process is killed",
            "#1a5fb4",
            usize::MAX,
        ),
        (
            Scenario::Blackhole,
            "last_knows",
            "a host is turned off",
            "#7a3b8f",
            usize::MAX,
        ),
    ] {
        let points = sizes
            .iter()
            .filter(|nodes| **nodes <= max_nodes)
            .map(|nodes| (*nodes as f64, median(args, scenario, *nodes, metric)))
            .collect();
        times.push(Curve {
            label,
            color,
            points,
        });
    }

    let mut traffic = Vec::new();
    for (scenario, label, color) in [
        (Scenario::Idle, "nothing happens (B/s)", "#2f7d32"),
        (Scenario::Newcomer, "one joins (B in all)", "#b8540b"),
    ] {
        let points = sizes
            .iter()
            .map(|n| (*n as f64, median(args, scenario, *n, "bytes_per_node")))
            .collect();
        traffic.push(Curve {
            label,
            color,
            points,
        });
    }

    let time_axes = Axes {
        title: "time until all agree",
        unit: "s",
        left: 60.0,
        min_value: 0.1,
        max_value: 20.0,
    };
    let traffic_axes = Axes {
        title: "sent by each node",
        unit: "B",
        left: 520.0,
        min_value: 10.0,
        max_value: 10_000.0,
    };

    let body = chart(&time_axes, &times) + &chart(&traffic_axes, &traffic);
    std::fs::write(file, page(&body))?;
    println!("wrote {}", file.display());
    Ok(())
}

/// The median of several runs.
fn median(args: &Args, scenario: Scenario, nodes: usize, metric: &str) -> f64 {
    let plan = Plan {
        scenario,
        nodes,
        ..args.plan()
    };
    let runs = if nodes > 500 { 1 } else { 5 };
    let mut values: Vec<f64> = (args.seed..args.seed + runs)
        .filter_map(|seed| {
            let (outcome, _) = super::run_seed(&plan, seed, &format!("{scenario}, {nodes} nodes"));
            outcome
                .metrics
                .iter()
                .find(|found| found.name == metric)
                .map(|found| found.value)
        })
        .collect();

    values.sort_by(f64::total_cmp);
    let value = values.get(values.len() / 2).copied().unwrap_or(f64::NAN);
    eprintln!("{scenario} with {nodes} nodes: {value:.2}");
    value
}

fn chart(axes: &Axes, curves: &[Curve]) -> String {
    let Axes {
        title,
        unit,
        left,
        min_value,
        max_value,
    } = *axes;
    let right = left + 340.0;
    let mut out = format!("<text x='{left}' y='30' class='title'>{title}</text>\n");
    for nodes in [10.0, 100.0, 1000.0, 10_000.0] {
        let x = axes.x(nodes);
        let _ = writeln!(
            out,
            "<line x1='{x:.1}' x2='{x:.1}' y1='70' y2='300' class='grid'/>"
        );
        let _ = writeln!(
            out,
            "<text x='{x:.1}' y='318' text-anchor='middle'>{nodes}</text>"
        );
    }

    let mut value = min_value;
    while value <= max_value {
        let y = axes.y(value);
        let label_x = left - 6.0;
        let label_y = y + 4.0;
        let _ = writeln!(
            out,
            "<line x1='{left}' x2='{right}' y1='{y:.1}' y2='{y:.1}' class='grid'/>"
        );
        let _ = writeln!(
            out,
            "<text x='{label_x}' y='{label_y:.1}' text-anchor='end'>{value} {unit}</text>"
        );
        value *= 10.0;
    }

    for (i, curve) in curves.iter().enumerate() {
        let Curve {
            label,
            color,
            points,
        } = curve;
        let line: Vec<String> = points
            .iter()
            .map(|(nodes, value)| format!("{:.1},{:.1}", axes.x(*nodes), axes.y(*value)))
            .collect();
        let _ = writeln!(
            out,
            "<polyline points='{}' stroke='{color}'/>",
            line.join(" ")
        );

        for (nodes, value) in points {
            let x = axes.x(*nodes);
            let y = axes.y(*value);
            let title = format!("<title>{nodes} nodes: {value:.2} {unit}</title>");
            let _ = writeln!(
                out,
                "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{color}'>{title}</circle>"
            );
        }

        // The legend has two columns.
        let x = left + 180.0 * (i % 2) as f64;
        let y = 48.0 + 15.0 * (i / 2) as f64;
        let _ = writeln!(out, "<text x='{x}' y='{y}' fill='{color}'>{label}</text>");
    }
    out
}

fn page(body: &str) -> String {
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 900 345' font-family='sans-serif' font-size='12'>\n\
         <style>.grid{{stroke:#ccc;stroke-width:1}} polyline{{fill:none;stroke-width:2}} \
         .title{{font-size:15px;font-weight:bold}}</style>\n\
         <rect width='900' height='345' fill='white'/>\n{body}\
         <text x='450' y='338' text-anchor='middle'>nodes (simulated; timers of memberlist on a LAN)</text>\n</svg>\n"
    )
}
