# A guest book behind Traefik, with its entries in PostgreSQL. README.md has the commands.
version: "3.8"

services:
  proxy:
    image: traefik:v3
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=guestbook_front
      - --providers.swarm.refreshSeconds=2
      - --entryPoints.web.address=:80
      - --ping
    ports:
      - 8000:80
    networks: [front]
    volumes:
      # The task gets the socket of the swarm, from which Traefik reads the labels of services.
      - /var/run/docker.sock:/var/run/docker.sock:ro
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/ping"]
      interval: 3s
      retries: 10
    deploy:
      labels:
        allow-from: none
        allow-to: none
      placement:
        constraints: [node.role == manager]
      resources:
        limits: { memory: 256M }

  app:
    image: ${APP_IMAGE:?build and push the image of the application first}
    environment:
      DATABASE_HOST: db
      DATABASE_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    networks: [front, back]
    read_only: true
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8080/health')"]
      interval: 3s
      retries: 10
    deploy:
      replicas: 2
      placement:
        constraints: [node.role == worker]
      labels:
        allow-from: proxy:8080
        allow-to: none
        traefik.enable: "true"
        traefik.http.routers.app.rule: PathPrefix(`/`)
        traefik.http.services.app.loadbalancer.server.port: 8080
        # Through the virtual IP, which stops using a task before the task is stopped.
        traefik.swarm.lbswarm: "true"
      update_config:
        failure_action: rollback
      resources:
        limits: { memory: 128M }

  db:
    image: postgres:15
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    networks: [back]
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      # Over TCP, because a new database first starts with only its unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres]
      interval: 3s
      retries: 20
    deploy:
      labels:
        allow-from: app:5432
      # A volume exists on one node. With several managers, name that node: node.hostname == …
      placement:
        constraints: [node.role == manager]
      resources:
        limits: { memory: 512M }

networks:
  front:
  back:
    internal: true
    driver_opts: { encrypted: "" }

secrets:
  db_password:
    file: ./db_password.txt

volumes:
  data:
