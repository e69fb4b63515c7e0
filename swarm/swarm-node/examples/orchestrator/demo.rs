//! Runs the orchestrator on three simulated hosts and cuts their power. Your copy does not need this file.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "real clocks and sockets"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};
use std::{fs, process::Command, thread};

use overlay_lab::{Host, Lab, Process};
use tempfile::TempDir;

use crate::{Result, control};

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];

pub(crate) fn run() -> Result<()> {
    let mut demo = Demo::new()?;

    println!("Three managers form a cluster, and a job is submitted on each.");
    for host in HOSTS {
        demo.power_on(host)?;
        demo.ticket = retry(|| demo.ask(host, &["ticket", "manager"]))?;
    }
    retry(|| demo.check_hosts())?;
    for host in HOSTS {
        demo.submit(host)?;
    }
    demo.show()?;

    let leader = retry(|| demo.ask("host1", &["leader"]))?;
    println!("The leader, {leader}, loses power, and a fourth job is submitted.");
    demo.power_off(&leader)?;
    demo.submit(&demo.any_host()?)?;
    demo.show()?;

    println!("It returns, and a fifth job is submitted there.");
    demo.power_on(&leader)?;
    retry(|| demo.check_hosts())?;
    demo.submit(&leader)?;
    demo.show()?;

    println!("All hosts lose power and boot again.");
    for host in HOSTS {
        demo.power_off(host)?;
    }
    for host in HOSTS {
        demo.power_on(host)?;
    }
    demo.show()
}

/// The program of the demo's jobs, which tells each client its name.
pub(crate) fn greet(name: &str) -> Result<()> {
    for stream in TcpListener::bind("0.0.0.0:80")?.incoming() {
        let _ = stream?.write_all(name.as_bytes());
    }
    Ok(())
}

struct Demo {
    running: BTreeMap<String, Machine>,
    jobs: BTreeSet<String>,
    ticket: String,
    client: Host,
    lab: Lab,
    disks: TempDir,
}

/// Dropping it ends all of the host's processes, mounts and devices.
struct Machine {
    _orchestrator: Process,
    host: Host,
}

impl Demo {
    fn new() -> Result<Self> {
        let mut lab = Lab::new()?;
        Ok(Self {
            running: BTreeMap::new(),
            jobs: BTreeSet::new(),
            ticket: String::new(),
            client: lab.add_host("client", &["192.0.2.99/24".parse()?])?,
            lab,
            disks: tempfile::tempdir()?,
        })
    }

    fn power_on(&mut self, name: &str) -> Result<()> {
        let addr = format!("192.0.2.{}/24", name.trim_start_matches("host"));
        let host = self.lab.add_host(name, &[addr.parse()?])?;
        let disk = self.disks.path().join(name);
        fs::create_dir_all(&disk)?;

        let mut command = Command::new("/proc/self/exe");
        command.current_dir(disk).arg("run");
        if name != "host1" {
            command.arg(&self.ticket);
        }

        let machine = Machine {
            _orchestrator: host.spawn_isolated(command)?,
            host,
        };
        self.running.insert(name.to_owned(), machine);
        Ok(())
    }

    fn power_off(&mut self, name: &str) -> Result<()> {
        // Unplug it first, because a host without power sends no TCP resets.
        self.lab.remove_host(name)?;
        self.running.remove(name);
        Ok(())
    }

    fn submit(&mut self, host: &str) -> Result<()> {
        // The orchestrator is the first process of each host.
        let name = format!("web-{}", self.jobs.len() + 1);
        retry(|| {
            self.ask(
                host,
                &["submit", &name, "app", "/proc/1/exe", "greet", &name],
            )
        })?;
        self.jobs.insert(name);
        Ok(())
    }

    /// Waits until all jobs serve clients and have reported back, and prints their reports.
    fn show(&self) -> Result<()> {
        let reports = retry(|| {
            let reports = self.ask(&self.any_host()?, &["jobs"])?;
            if reports.matches("running").count() != self.jobs.len() {
                return Err(reports.into());
            }
            self.client.run(|| self.check_answers())??;
            self.ask(&self.any_host()?, &["jobs"])
        })?;

        for line in reports.lines() {
            println!("  {line}");
        }
        println!(
            "  {} jobs answer on port 8080 of {} hosts\n",
            self.jobs.len(),
            self.running.len()
        );
        Ok(())
    }

    fn check_answers(&self) -> Result<()> {
        let timeout = Duration::from_secs(2);
        for (name, machine) in &self.running {
            let mut answers = BTreeSet::new();
            for _ in 0..30 {
                let stream =
                    TcpStream::connect_timeout(&(machine.host.addr(), 8080).into(), timeout)?;
                stream.set_read_timeout(Some(timeout))?;
                answers.insert(io::read_to_string(stream)?);
            }
            if answers != self.jobs {
                return Err(format!("only {answers:?} answer on {name}").into());
            }
        }
        Ok(())
    }

    fn check_hosts(&self) -> Result<()> {
        for host in HOSTS {
            let hosts = self.ask(host, &["hosts"])?;
            if hosts.matches("Manager, up").count() != HOSTS.len() {
                return Err(hosts.into());
            }
        }
        Ok(())
    }

    fn any_host(&self) -> Result<String> {
        Ok(self.running.keys().next().ok_or("no host is on")?.clone())
    }

    fn ask(&self, host: &str, args: &[&str]) -> Result<String> {
        control::ask(&self.disks.path().join(host), args)
    }
}

fn retry<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < Duration::from_secs(120) => {
                thread::sleep(Duration::from_millis(200))
            }
            result => return result,
        }
    }
}
