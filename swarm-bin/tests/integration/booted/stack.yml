version: "3.9"

x-task: &task
  image: busybox
  networks: [net]
  volumes: ["/srv:/srv"]

x-server: &server
  <<: *task
  stop_signal: SIGUSR1
  stop_grace_period: 60s
  secrets:
    - {source: word, uid: "1000"}

services:
  any:
    <<: *server
    command: sh /srv/serve.sh any
    ports: ["8001:80"]
    deploy:
      restart_policy: {condition: any, delay: 1s}
  on-failure:
    <<: *server
    command: sh /srv/serve.sh on-failure
    ports: ["8002:80"]
    deploy:
      restart_policy: {condition: on-failure, delay: 1s}
  global:
    <<: *server
    command: sh /srv/serve.sh global
    ports: ["8003:80"]
    deploy:
      mode: global
      placement: {constraints: [node.role == manager]}
      restart_policy: {condition: on-failure, delay: 1s}

  finished:
    <<: *task
    command: sh -c 'echo ran >> /srv/finished'
    deploy: {mode: replicated-job}
  # Its exit code is 0 whether or not it has done its work.
  unfinished:
    <<: *task
    command: sh -c 'trap "exit 0" TERM; until test -e /srv/go; do sleep 1 & wait; done; echo ran >> /srv/unfinished'
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, delay: 1s}

networks:
  net: {attachable: true}

secrets:
  word: {external: true}
