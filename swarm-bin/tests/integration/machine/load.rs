//! Requests that keep running while a test changes the swarm.

use std::time::Duration;

use super::Machine;

impl Machine {
    /// Requests the URLs in a loop until [`finish_load`](Self::finish_load). `busybox` is the command that runs
    /// busybox in the client.
    pub fn start_load(&self, busybox: &str, urls: &str) {
        let requests = format!(
            "for url in {urls}; do timeout 30 wget -qO- $url || echo FAILED $url $(date); sleep 0.02; done"
        );
        self.write(
            "/run/load.sh",
            &format!(
                "while test -e /run/load.sh; do
                     {busybox} sh -c 'for round in 1 2 3 4 5; do {requests}; done' || echo FAILED to run
                 done
                 echo finished"
            ),
        );
        self.sh("rm -f /var/log/load.log");
        self.start("load", "sh /run/load.sh");
        self.eventually("grep -q answers /var/log/load.log");
    }

    /// Ends the requests, and checks that none has failed.
    #[track_caller]
    pub fn finish_load(&self) {
        self.sh("rm /run/load.sh");
        self.eventually_within(TIMEOUT, "grep -q -x finished /var/log/load.log");

        let log = self.sh("cat /var/log/load.log");
        let successes = log.matches("answers").count();
        let failures = log.matches("FAILED").count();
        println!(
            "{}: {successes} requests succeeded, {failures} failed",
            self.name
        );

        let others: Vec<&str> = log
            .lines()
            .filter(|line| !line.contains("answers"))
            .collect();
        assert_eq!(failures, 0, "{}: {others:#?}", self.name);
    }
}

const TIMEOUT: Duration = Duration::from_secs(180);
