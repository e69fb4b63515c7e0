# Comes before each script of scenarios.rs. The scripts run on the manager, with these variables:
#   SIZE           the size of the scenario
#   DOCKER_HOST    the manager's API; WORKER is the worker's
#   ENGINE         the manager's dockerd; WORKER_ENGINE is the worker's
# Scripts poll the engines directly, so that waiting costs both swarms the same.

# Prefers the CLI that belongs to the engine to one in /usr/local/bin.
PATH=/usr/bin:$PATH

# expect_lines COUNT COMMAND…
expect_lines() {
    expected=$1
    shift
    output=$("$@") || return
    found=$(printf %s "$output" | grep -c '' || true)
    if [ "$found" != "$expected" ]; then
        echo "\`$*\` printed $found lines instead of $expected" >&2
        return 1
    fi
}

# wait_for COMMAND…: repeats the command until it succeeds. After two minutes, it tries once more to show the error.
wait_for() {
    deadline=$(($(date +%s) + 120))
    while [ "$(date +%s)" -lt $deadline ]; do
        if "$@" > /dev/null 2>&1; then return; fi
        sleep 0.1
    done
    "$@"
}

# create_service ROLE ARGUMENT…: the service has no VIP, for which Docker would need IPVS.
create_service() {
    role=$1
    shift
    docker service create --detach --no-resolve-image --name bench --constraint "node.role==$role" \
        --network bench --endpoint-mode dnsrr --stop-signal KILL --container-label bench "$@"
}

# Prints the IDs of the service's running containers in an engine, without our pause containers.
tasks() {
    docker -H "$1" ps --quiet --filter label=bench
}

# Compares the last word of each line of standard input with the numbers from 1 to SIZE.
check_log() {
    sed 's/.* //' | cmp - /run/numbers >&2
}

# Removes the service and all containers, and waits until the engines are empty.
remove_containers() {
    if docker service inspect bench > /dev/null 2>&1; then
        docker service rm bench
    else
        docker ps --all --quiet | xargs -r docker rm --force
    fi
    wait_for expect_lines 0 docker -H "$ENGINE" ps --all --quiet
    wait_for expect_lines 0 docker -H "$WORKER_ENGINE" ps --all --quiet
}

clean_up() {
    remove_containers
    docker config ls --quiet | xargs -r docker config rm
}
