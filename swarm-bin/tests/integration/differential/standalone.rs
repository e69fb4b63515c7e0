//! Containers of `docker run` and Compose in attachable networks.

use super::observations::Observations;
use super::swarm::{Swarm, text};

/// Each command, with the container to observe after it.
pub const STEPS: [(&str, &str); 9] = [
    (
        "simple",
        "docker run -d --name simple --network shared probe",
    ),
    (
        "simple",
        "docker network connect --alias second back simple",
    ),
    ("simple", "docker network connect local simple"),
    ("simple", "docker network disconnect shared simple"),
    (
        "full",
        "docker run -d --name full --network shared --network-alias front-door --ip 10.4.0.50 \
         -p 7080:8080 --expose 9000 --hostname door --dns 192.168.99.253 --dns-search other.example \
         --add-host extra:192.0.2.1 --restart always -v /var/run/docker.sock:/api.sock:ro probe",
    ),
    ("full", "docker restart full"),
    (
        "late",
        "docker run -d --name late --network local probe; docker network connect shared late",
    ),
    ("shop-worker-1", "docker-compose -p shop up -d worker"),
    ("shop-web-1", "docker-compose -p shop up -d web"),
];

impl Swarm {
    pub fn prepare_standalone(&self) {
        self.machine
            .write("/root/compose.yml", include_str!("compose.yml"));
        self.sh(
            "docker network create -d overlay --attachable --subnet 10.4.0.0/24 shared
             docker network create --subnet 172.28.0.0/24 local
             docker run -d --name neighbour --network shared probe",
        );
    }

    /// Observes a container through the API, from inside, and from a neighbour in the network `shared`.
    pub fn observe_standalone(&mut self, name: &str) -> Observations {
        self.sh(&format!(
            "docker exec {name} sh -c 'until test -e /dev/shm/started; do sleep 0.1; done'"
        ));

        let container = self.get(&format!("/containers/{name}/json"));
        self.placeholders.add_id(&container["Id"], name);
        for (network, endpoint) in container["NetworkSettings"]["Networks"]
            .as_object()
            .unwrap()
        {
            let address = format!("{}/24", text(&endpoint["IPAddress"]));
            self.placeholders
                .add_address(&address.into(), &format!("{name}@{network}"));
            self.placeholders.add_id(&endpoint["NetworkID"], network);
        }

        let id = text(&container["Id"]);
        let mut seen = Observations::default();
        self.observe_container(id, &mut seen);

        // Tasks have no exposed ports in this list, and that must not excuse containers.
        let listed = self.get("/containers/json");
        let entry = listed
            .as_array()
            .unwrap()
            .iter()
            .find(|entry| entry["Id"] == id);
        for port in entry.unwrap()["Ports"].as_array().unwrap() {
            seen.add(
                "listed-ports",
                &format!("{}:{}", port["PublicPort"], port["PrivatePort"]),
            );
        }

        let mut queries = format!("name={name}. name.shared={name}.shared. container-id={id:.12}.");
        for other in [
            "neighbour",
            "second",
            "front-door",
            "door",
            "site",
            "web",
            "worker",
            "outside.example",
        ] {
            queries += &format!(" {other}={other}.");
        }
        for (prefix, asker) in [("dns.own.", name), ("dns.peer.", "neighbour")] {
            let answers = self.run(&format!("docker exec {asker} /probe dns {queries}"));
            seen.add_lines(prefix, &answers.unwrap());
        }
        seen.normalized(&self.placeholders)
    }
}
