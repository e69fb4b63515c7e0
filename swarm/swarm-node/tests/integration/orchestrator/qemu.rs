//! The guest of `dev/scripts/test-guest`.

use std::{
    io::{self, BufRead, BufReader, PipeWriter, Write},
    process::Command,
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use overlay_lab::{Host, Process};
use swarm_node::AttachmentStatus;
use test_harness::scaled;

/// A running virtual machine with a shell on its serial port.
pub struct Qemu {
    input: PipeWriter,
    lines: Receiver<String>,
    _process: Process,
}

impl Qemu {
    /// Boots a guest behind the TAP device of an attachment, and configures its network.
    pub fn boot(host: &Host, status: &AttachmentStatus) -> Self {
        let (stdin, input) = io::pipe().unwrap();
        let (output, stdout) = io::pipe().unwrap();
        let mut command = Command::new("overlay-test-guest");
        command.arg(&status.interface).arg(status.mac.to_string());
        command.stdin(stdin).stdout(stdout);

        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });

        let mut guest = Self {
            input,
            lines,
            _process: host.spawn(command).unwrap(),
        };
        guest.read_output();
        guest.configure(status);
        guest
    }

    fn configure(&mut self, status: &AttachmentStatus) {
        let mut commands = vec![format!("ip link set eth0 mtu {} up", status.mtu)];
        for address in &status.addresses {
            commands.push(format!("ip address add {address} dev eth0"));
        }
        for gateway in &status.gateways {
            commands.push(format!("ip route add default via {gateway} dev eth0"));
        }
        let server = status.dns_server;
        commands.push(format!("echo nameserver {server} > /etc/resolv.conf"));

        for command in commands {
            assert_eq!(self.run(&command), "", "{command}");
        }
    }

    /// Runs one line in a shell, and returns its output and its errors.
    pub fn run(&mut self, command: &str) -> String {
        writeln!(self.input, "{command}").unwrap();
        self.read_output()
    }

    fn read_output(&self) -> String {
        let mut output = String::new();
        loop {
            let line = self.lines.recv_timeout(scaled(Duration::from_secs(120)));
            let line = line.unwrap_or_else(|error| panic!("the guest: {error}, after {output}"));
            println!("guest: {line}");

            if line.trim_end().ends_with("[done]") {
                return output.trim().to_owned();
            }
            output.push_str(&line);
            output.push('\n');
        }
    }
}
