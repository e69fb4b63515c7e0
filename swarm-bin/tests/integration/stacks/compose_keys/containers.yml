# The keys that the container engine carries out. The test machines have no control groups, so the effect of limits is
# checked by dev/scripts/kernels --limits.
version: "3.13"

x-task: &task
  image: busybox
  command: [sleep, "3600"]
  stop_signal: SIGKILL

services:
  volumes:
    <<: *task
    volumes:
      - data:/data
      - /var/lib/www:/mnt:ro
      - /var/run/docker.sock:/var/run/docker.sock
      - { type: tmpfs, target: /cache, tmpfs: { size: 1048576 } }
    # inside: echo kept > /data/file
    # node: grep kept $(docker volume inspect -f '{{.Mountpoint}}' keys_data)/file
    # inside: test -e /mnt/cgi-bin/index.cgi; ! touch /mnt/file
    # node: curl -fsS --unix-socket /proc/$(inspect .State.Pid)/root/var/run/docker.sock http://swarm/services | grep -q $service
    # inside: grep ' /cache tmpfs .*size=1024k' /proc/mounts

  secrets-and-configs:
    <<: *task
    configs: [{ source: settings, target: /etc/my.conf }]
    secrets: [key, { source: key, target: private, uid: "12", gid: "34", mode: 0400 }]
    # inside: grep hello /etc/my.conf; grep hello /run/secrets/key
    # inside: test "$(stat -c '%u %g %a' /run/secrets/private)" = '12 34 400'

  healthcheck:
    <<: *task
    healthcheck: { test: [CMD, touch, /tmp/checked], interval: 5s }
    # inside: test -e /tmp/checked

  healthcheck-disable:
    <<: *task
    image: web
    healthcheck: { disable: true }
    # inside: ! wget -q -O - http://127.0.0.1:8080

  resources:
    <<: *task
    deploy:
      resources:
        limits: { memory: 128M }
        reservations: { memory: 32M, cpus: "0.1" }
    # node: inspect .HostConfig.Memory | grep -x 134217728 || grep 'does not support memory limit' /var/log/daemon.log

  cap-add:
    <<: *task
    cap_add: [NET_ADMIN]
    # inside: ip address add 192.0.2.1/32 dev lo

  cap-drop:
    <<: *task
    cap_drop: [ALL]
    # inside: grep 'CapEff:.0*$' /proc/1/status

  init:
    <<: *task
    init: true
    # inside: grep init /proc/1/comm

  read-only:
    <<: *task
    read_only: true
    # inside: touch /file 2>&1 | grep Read-only

  sysctls-and-ulimits:
    <<: *task
    sysctls: { net.core.somaxconn: 1024 }
    ulimits: { nofile: { soft: 900, hard: 1000 }, nproc: 1000 }
    # inside: grep -x 1024 /proc/sys/net/core/somaxconn
    # inside: grep 'open files  *900  *1000' /proc/1/limits

  tty:
    <<: *task
    tty: true
    # inside: readlink /proc/1/fd/1 | grep /dev/pts

  stdin-open:
    <<: *task
    stdin_open: true
    # node: inspect .Config.OpenStdin | grep true

  user-number:
    <<: *task
    user: "1000:1001"
    working_dir: /var/lib
    # inside: test $(id -u):$(id -g) = 1000:1001
    # inside: test $(readlink /proc/1/cwd) = /var/lib

  user-name:
    <<: *task
    image: web
    healthcheck: { disable: true }
    user: nobody
    # inside: test $(id -u) = 65534

  user-root:
    <<: *task
    image: web
    healthcheck: { disable: true }
    user: root
    # inside: test $(id -u) = 0

  hostname:
    <<: *task
    hostname: myhost
    # inside: test $(hostname) = myhost

  templates:
    <<: *task
    hostname: "h-{{.Node.Hostname}}-{{.Task.Slot}}"
    environment:
      TASK: "{{.Task.Name}}"
      SERVICE: "{{.Service.Name}}"
      LABEL: '{{ index .Service.Labels "com.docker.stack.namespace" }}'
    # inside: test $(hostname) = h-node1-1
    # inside: echo $TASK $SERVICE $LABEL | grep -x 'keys_templates.1.[a-z0-9]* keys_templates keys'

  env-file:
    <<: *task
    env_file: ./settings.env
    # inside: test $FROM_FILE = yes

  names:
    <<: *task
    extra_hosts: ["other:192.0.2.4"]
    dns_search: [corp.example]
    # inside: grep '192.0.2.4.*other' /etc/hosts
    # inside: grep 'search corp.example' /etc/resolv.conf

  logging:
    <<: *task
    command: sh -c 'echo a command as a string; exec sleep 3600'
    logging: { driver: json-file, options: { max-size: 1m } }
    # node: docker service logs --raw $service | grep -x 'a command as a string'
    # node: inspect .HostConfig.LogConfig | grep -i -E '1m|1\.049MB'

  logging-none:
    <<: *task
    logging: { driver: none }
    # node: inspect .HostConfig.LogConfig.Type | grep none

  stop-signal:
    <<: *task
    command: [sh, -c, "trap 'touch /data/stopped; exit' USR1; sleep 3600 & wait"]
    stop_signal: SIGUSR1
    volumes: ["data:/data"]
    # node: docker service scale -d $service=0; timeout 30 sh -c "until test -e $(docker volume inspect -f '{{.Mountpoint}}' keys_data)/stopped; do sleep 0.1; done"

  labels:
    <<: *task
    labels: { of: container }
    deploy: { labels: { of: service } }
    # node: inspect .Config.Labels | grep '"of":"container"'
    # node: docker service inspect -f '{{.Spec.Labels.of}}' $service | grep -x service

  dropped-by-the-docker-command:
    <<: *task
    container_name: x
    depends_on: []
    devices: ["/dev/null:/dev/x"]
    privileged: true
    restart: always
    tmpfs: /run/x
    # node: ! docker service inspect $service | grep -e /dev/x -e '"Privileged"'

configs:
  settings: { file: ./hello.txt }
secrets:
  key: { file: ./hello.txt }
volumes:
  data:
