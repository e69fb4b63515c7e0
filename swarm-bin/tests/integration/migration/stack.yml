version: "3.8"

x-busybox: &busybox
  image: busybox
  stop_signal: SIGKILL
  networks: [back]

services:
  db:
    image: postgres:15
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    networks: [back]
    volumes: [rows:/var/lib/postgresql/data]
  web:
    <<: *busybox
    command: httpd -f -h /var/lib/www
    environment: {NAME: web}
    networks: [front, back]
    ports: ["8080:80", "80"]
    secrets: [binary, {source: password, target: renamed}, template]
    configs: [settings]
    deploy:
      placement:
        constraints: [node.id == FIRST_NODE]
  shard:
    <<: *busybox
    command: sh -c 'test -e /data/id || hostname > /data/id; exec sleep 9999'
    volumes: [shard:/data]
    deploy: {replicas: 3}
  once:
    <<: *busybox
    command: sh -c 'echo once >> /out/runs'
    volumes: [/root/out:/out]
    deploy:
      restart_policy: {condition: on-failure}

networks:
  front: {external: true}
  back:
    ipam:
      config: [subnet: 10.0.0.0/24]
volumes:
  rows:
  shard: {name: "shard-{{.Task.Slot}}"}
secrets:
  password: {file: password}
  binary: {file: binary}
  template: {file: template, template_driver: golang}
configs:
  settings: {file: settings, template_driver: golang}
