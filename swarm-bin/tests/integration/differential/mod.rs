//! Runs the same services and standalone containers in dockerd's own swarm mode and in ours, and compares what programs can
//! observe. The differences must be exactly those that `docs/handbook/differences.md` lists.
//!
//! ```text
//!   service create --help ─┐                 ┌─▶ Docker's swarm ─▶ observations ─┐
//!                          ├─▶ scenarios ────┤                                   ├─▶ differences ⇄ handbook
//!   options.txt ───────────┘                 └─▶ our swarm ──────▶ observations ─┘
//! ```
//!
//! Docker's load balancer needs IPVS, which the kernel may lack, so only one test sends traffic to VIPs
//! and the routing mesh. `.ci/full` runs it in a virtual machine.

mod applications;
mod listed;
mod observations;
mod scenarios;
mod standalone;
mod swarm;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, thread};

use test_harness::scaled;

use self::listed::ListedDifferences;
use self::observations::Observations;
use self::scenarios::{Samples, Scenario};
use self::swarm::{PEER, Service, Swarm};

#[test(slow, root, programs("curl", "python3"))]
fn the_handbook_lists_exactly_the_differences_from_docker() {
    let mut comparison = Comparison::start(Suite::General);
    comparison.run_packed();
    comparison.run_standalone();
    comparison.run_applications();
    comparison.finish();
}

#[test(root, programs("curl", "python3"))]
#[ignore = "takes many minutes; SEED selects other combinations"]
fn single_options_and_random_combinations_show_no_other_differences() {
    let seed = env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("SEED={seed}");

    let mut comparison = Comparison::start(Suite::General);
    comparison.run_packed();

    let mut scenarios = comparison.samples.combined(30, seed);
    scenarios.extend(comparison.samples.separate());
    for batch in scenarios.chunks(10) {
        comparison.run(batch);
    }
    comparison.run_standalone();
    comparison.run_applications();
    comparison.finish();
}

#[test(root, programs("curl", "python3"))]
#[ignore = "needs IPVS; `.ci/full kernels` runs it in a virtual machine"]
fn vips_and_the_mesh_differ_from_ipvs_only_as_listed() {
    assert!(
        Path::new("/proc/net/ip_vs").exists(),
        "Docker's load balancer needs IPVS, which is not loaded; see `dev/scripts/kernels --ipvs`"
    );

    let mut comparison = Comparison::start(Suite::Ipvs);
    comparison.run_load_balancing();
    comparison.finish();
}

/// A part of the handbook's keys, which one test verifies.
#[derive(Clone, Copy, PartialEq)]
enum Suite {
    /// Everything that Docker can do on any kernel.
    General,
    /// VIPs and the routing mesh.
    Ipvs,
}

struct Comparison {
    /// Docker's, and ours.
    swarms: [Swarm; 2],
    samples: Samples,
    listed: ListedDifferences,
    services: usize,
    observations: usize,
    /// The first example of each difference that the handbook lists, by key.
    accepted: BTreeMap<String, String>,
    /// The same for the other differences.
    unlisted: BTreeMap<String, String>,
    /// A report of each experience in our swarm that was not the expected one.
    unexpected: String,
}

impl Comparison {
    fn start(suite: Suite) -> Self {
        let swarms = [Swarm::of_docker(suite), Swarm::of_ours(suite)];
        for swarm in &swarms {
            swarm.wait_for_tasks(PEER);
            swarm.record_events();
        }

        // Without a daemon, the client does not hide the options that are too new for it.
        let help = "docker -H unix:///missing service create --help";
        Self {
            samples: Samples::for_help(&swarms[0].machine.sh(help)),
            swarms,
            listed: ListedDifferences::from_handbook(suite),
            services: 0,
            observations: 0,
            accepted: BTreeMap::new(),
            unlisted: BTreeMap::new(),
            unexpected: String::new(),
        }
    }

    /// Runs every sample, and a service without any option.
    fn run_packed(&mut self) {
        let mut scenarios = self.samples.packed();
        scenarios.push(Scenario(String::new()));
        self.run(&scenarios);
    }

    /// Takes containers of `docker run` and Compose through their lives, and compares after each step.
    fn run_standalone(&mut self) {
        for swarm in &self.swarms {
            swarm.prepare_standalone();
        }

        for (container, command) in standalone::STEPS {
            for swarm in &self.swarms {
                swarm.sh(command);
            }
            let options = format!("--attachable {command}");
            let subject = format!("{container}, after {command:.40}");
            self.compare(&subject, &options, |swarm| {
                swarm.observe_standalone(container)
            });
        }
    }

    fn run_applications(&mut self) {
        for swarm in &self.swarms {
            swarm.start_applications();
        }
        self.compare_experience(applications::EXPECTED, Swarm::observe_applications);
    }

    fn run_load_balancing(&mut self) {
        for swarm in &self.swarms {
            swarm.start_load_balancing();
        }
        self.compare_experience(
            applications::EXPECTED_WITH_IPVS,
            Swarm::observe_load_balancing,
        );
    }

    /// Compares what applications experience in the two swarms, and ours with the expected lines.
    fn compare_experience(&mut self, lines: &str, observe: fn(&mut Swarm) -> Observations) {
        let [docker, ours] = self.compare("applications", "", observe);
        println!("Applications in Docker's swarm:\n{docker}In ours:\n{ours}");

        let mut expected = Observations::default();
        expected.add_lines("", lines);
        if ours != expected {
            self.unexpected += &format!("Expected:\n{expected}Observed:\n{ours}");
        }
    }

    /// Creates, updates and removes a service for each scenario, and compares after each step.
    fn run(&mut self, scenarios: &[Scenario]) {
        let mut services: Vec<Service> = scenarios
            .iter()
            .map(|scenario| self.create(scenario))
            .collect();
        for service in &services {
            for swarm in &self.swarms {
                swarm.wait_for_tasks(&service.name);
            }
        }

        for service in &services {
            self.compare_service(service, "created");
        }
        let all_options: Vec<&str> = scenarios.iter().map(Scenario::describe).collect();
        self.compare("the swarm", &all_options.join(" "), Swarm::observe_swarm);

        for service in services
            .iter()
            .filter(|service| service.scenario.needs_update())
        {
            self.update(service);
        }

        for service in services
            .iter()
            .filter(|service| service.scenario.runs_once())
        {
            for swarm in &self.swarms {
                swarm.end_tasks(service);
            }
            self.compare_service(service, "ended");
        }

        // Docker 20.10 never removes the containers of a job.
        services.retain(|service| !service.scenario.is_job());
        for swarm in &self.swarms {
            swarm.remove_services(&services);
        }
        for Service { name, scenario, .. } in &services {
            let subject = format!("{name}, removed");
            self.compare(&subject, scenario.describe(), |swarm| {
                swarm.observe_removed(name)
            });
        }
    }

    fn create(&mut self, scenario: &Scenario) -> Service {
        self.services += 1;
        let service = Service {
            name: format!("svc{:03}", self.services),
            number: self.services,
            scenario: scenario.clone(),
        };

        println!("{}: {}", service.name, scenario.describe());
        for swarm in &self.swarms {
            swarm.create_service(&service);
        }
        service
    }

    fn update(&mut self, service: &Service) {
        let name = &service.name;
        for swarm in &self.swarms {
            swarm.start_update(service);
        }
        for swarm in &self.swarms {
            swarm.wait_for_update(service);
            swarm.wait_for_tasks(name);
        }

        self.compare_service(service, "updated");
    }

    fn compare_service(&mut self, service: &Service, step: &str) {
        let Service { name, scenario, .. } = service;
        let subject = format!("{name}, {step}");
        self.compare(&subject, scenario.describe(), |swarm| {
            swarm.observe_service(name)
        });
    }

    /// Records the differences between two observations. Both swarms update DNS and the API
    /// asynchronously, so a difference that is not listed only counts if it persists.
    /// Returns the last observations, Docker's and ours.
    fn compare(
        &mut self,
        subject: &str,
        options: &str,
        observe: impl Fn(&mut Swarm) -> Observations,
    ) -> [Observations; 2] {
        let deadline = Instant::now() + scaled(SETTLE_TIMEOUT);
        let (differences, observations) = loop {
            // Once the test is bound to fail, waiting would only delay the report.
            let is_last_attempt = Instant::now() > deadline || !self.unlisted.is_empty();
            let [docker, ours] = self.swarms.each_mut().map(&observe);
            let differences = Observations::differences(&docker, &ours);

            let unlisted = differences
                .iter()
                .find(|difference| !self.listed.contains(&difference.key, options));
            match unlisted {
                Some(difference) if !is_last_attempt => {
                    println!("{subject}, not yet: {difference}")
                }
                _ => {
                    self.observations += docker.count();
                    break (differences, [docker, ours]);
                }
            }
            thread::sleep(Duration::from_secs(1));
        };

        for difference in differences {
            self.listed.mark_found(&difference.key, options);
            let findings = if self.listed.contains(&difference.key, options) {
                &mut self.accepted
            } else {
                &mut self.unlisted
            };
            let example = format!("{difference} ({subject})\n");
            findings.entry(difference.key).or_insert(example);
        }
        observations
    }

    fn finish(self) {
        // If the machines still existed at the panic, their logs would bury the report.
        drop(self.swarms);

        let accepted: String = self.accepted.into_values().collect();
        println!("The listed differences:\n{accepted}");
        println!(
            "Compared {} observations of {} services.",
            self.observations, self.services
        );

        let unlisted: String = self.unlisted.into_values().collect();
        let obsolete = self.listed.obsolete();
        assert!(
            unlisted.is_empty() && obsolete.is_empty(),
            "docs/handbook/differences.md and listed.txt are out of date.\n\n\
             Fix these differences, or add a row with the reason, and its keys:\n{unlisted}\n\
             Remove these keys, which no longer differ:\n{obsolete}"
        );
        assert!(
            self.unexpected.is_empty(),
            "applications in our swarm do not experience what they should.\n{}",
            self.unexpected
        );
    }
}

const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
