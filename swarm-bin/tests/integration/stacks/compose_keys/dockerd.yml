# The keys that Podman lacks.
version: "3.13"

x-task: &task
  image: busybox
  command: [sleep, "3600"]
  stop_signal: SIGKILL

services:
  logging-gelf:
    <<: *task
    logging: { driver: gelf, options: { gelf-address: "udp://127.0.0.1:5000" } }
    # node: inspect .HostConfig.LogConfig | grep 'gelf.*udp://127.0.0.1:5000'
