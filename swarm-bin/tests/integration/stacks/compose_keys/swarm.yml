# The keys that the swarm carries out. The docker command drops `ipv4_address`. The network `bridge` is refused.
version: "3.13"

x-task: &task
  image: busybox
  command: [sleep, "3600"]
  stop_signal: SIGKILL

services:
  dnsrr:
    <<: *task
    deploy: { endpoint_mode: dnsrr, replicas: 2 }
    # inside: test $(nslookup -type=a dnsrr. | grep -c 'Address: 10\.') = 2

  aliases:
    <<: *task
    networks: { default: { aliases: [nick] } }
    # inside: nslookup -type=a nick. | grep 'Address: 10\.'

  dns:
    <<: *task
    dns: [192.168.99.1]
    # node: timeout 60 tcpdump -Z root -n -i any -c 1 dst 192.168.99.1 and udp port 53 & while test -e /proc/$!; do sleep 1; docker exec $container timeout 1 nslookup example.org || true; done; wait $!

  subnet:
    <<: *task
    networks: { fixed: { ipv4_address: 10.78.0.9 } }
    # inside: ip address show eth0 | grep 'inet 10\.78\.0\.'

  internal:
    <<: *task
    networks: [internal]
    # inside: ! ip route | grep default

  encrypted:
    <<: *task
    networks: [encrypted-empty, encrypted-true, encrypted-yes, encrypted-one]
    # inside: test $(cat /sys/class/net/eth[0-3]/mtu | grep -c -x 1418) = 4

  mtu:
    <<: *task
    networks: [small]
    # inside: test $(cat /sys/class/net/eth0/mtu) = 1350

  host-network:
    <<: *task
    networks: [host]
    # inside: ip address show eth1 | grep 192.168.99.1/

  ports:
    <<: *task
    command: httpd -f -p 80 -h /var/lib/www
    ports: ["5353:53/udp", "7100-7110:70-80", "80", { target: 80, published: 8099, mode: host }]
    # node: for port in 7110 30000 8099; do curl -fsS -m 5 --retry 5 --retry-all-errors 192.168.99.1:$port | grep answers; done
    # node: docker service ls -f name=$service | grep '5353->53/udp'

  placement:
    <<: *task
    deploy:
      placement:
        constraints: [node.platform.os == linux, node.Labels.colour==red, engine.labels.x != y]
        preferences: [{ spread: node.labels.zone }]
    # inside: true

  rollback-config:
    <<: *task
    deploy: { rollback_config: { parallelism: 2, order: start-first } }
    # node: docker service inspect -f '{{json .Spec.RollbackConfig}}' $service | grep '"Parallelism":2.*start-first'

  job:
    <<: *task
    deploy: { mode: replicated-job }
    # node: docker service ls -f name=$service | grep 'replicated job'

networks:
  fixed: { ipam: { config: [{ subnet: 10.78.0.0/24 }] } }
  internal: { internal: true }
  encrypted-empty: { driver_opts: { encrypted: "" } }
  encrypted-true: { driver_opts: { encrypted: "true" } }
  encrypted-yes: { driver_opts: { encrypted: "yes" } }
  encrypted-one: { driver_opts: { encrypted: 1 } }
  small: { driver_opts: { com.docker.network.driver.mtu: "1400" } }
  host: { external: true }
