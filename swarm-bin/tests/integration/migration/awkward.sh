# Fills Docker's swarm, on node01.

create() { docker service create -d --no-resolve-image --name "$@"; }
here="--constraint node.hostname==node01"

# node02 has an address in this subnet, which the export cannot see.
docker network create -d overlay --attachable --subnet 10.5.0.0/24 front
docker run -d --name proxy --restart always --network front --network-alias web --stop-signal KILL \
    -v /var/run/docker.sock:/api.sock -v /certificates busybox sleep 9999
docker exec proxy touch /certificates/key
create slow $here --network name=front,alias=web --stop-grace-period 2m --mount type=bind,source=/root/out,target=/out \
    busybox sh -c 'trap "sleep 3; echo clean >> /out/stops; exit" TERM; sleep 9999 & wait'
echo sample | docker secret create sample -
echo sample | docker config create sample -
create archive --replicas 0 --stop-signal KILL --mount source=archive,target=/data busybox sleep 9999

# The new node will want the second address for itself.
docker network create -d overlay --attachable --subnet 10.6.0.0/24 low
docker run -d --name first --network low --ip 10.6.0.2 --stop-signal KILL busybox sleep 9999
docker create --name second --network low --ip 10.6.0.3 busybox true
docker run -d --name third --network low --ip 10.6.0.4 --stop-signal KILL busybox sleep 9999

# If `app` were imported first, it would take the port on the emptier host.
create router --constraint node.hostname==node02 -p mode=host,published=8080,target=80 --stop-signal KILL busybox sleep 9999
until docker service ps router | grep 'Running.*Running'; do sleep 0.5; done
create app -p mode=host,published=8080,target=80 --stop-signal KILL busybox sleep 9999

# Scaling down removes the replica that has failed, which leaves a gap in the slots.
create gap $here --replicas 2 --restart-delay 1h --stop-signal KILL --hostname 'slot{{.Task.Slot}}' \
    --mount 'source=gap{{.Task.Slot}},target=/data' busybox sh -c 'hostname | grep slot2 && sleep 9999'
until docker service ps gap | grep Failed && docker service ps gap | grep 'gap.2.*Running.*Running'; do sleep 0.5; done
docker service scale -d gap=1
while docker service ps gap | grep Ready; do sleep 0.5; done

# Each of these stops the export.
docker volume create plain
docker tag busybox untagged
docker tag busybox local
create files --replicas 0 --mount type=bind,source=/root/out,target=/out busybox
create options $here --stop-signal KILL --mount source=plain,target=/data,volume-opt=type=ext4,volume-opt=device=/dev/sdz busybox sleep 9999
create untagged $here --stop-signal KILL untagged sleep 9999
create limited $here --restart-max-attempts 3 --stop-signal KILL local sleep 9999
create paused --stop-signal KILL --update-order start-first busybox sleep 9999
while docker service ls | grep -q 0/1; do sleep 0.5; done

create long $here --mode replicated-job --stop-signal KILL busybox sleep 9999
until docker service ps long | grep Running; do sleep 0.5; done
docker run -d --rm --name once -v /var/run/docker.sock:/api.sock busybox sleep 9999
docker create --name sidecar --network container:proxy busybox true
docker rmi untagged
docker service update -d --no-resolve-image --constraint-rm node.hostname==node01 limited
docker service update -d --no-resolve-image --image mistyped paused
until docker service inspect -f '{{.UpdateStatus.State}}' paused | grep paused; do sleep 0.5; done
