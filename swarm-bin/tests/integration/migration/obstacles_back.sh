# Fills our swarm with things that Docker's lacks. Runs on node01.

create() { docker service create -d --no-resolve-image --stop-signal KILL --constraint node.hostname==node01 --name "$@"; }

docker network create -d overlay --attachable --ipv6 --opt encrypted --opt plane=user special
docker network create --scope swarm --subnet 10.88.0.0/24 lan
docker network create --config-only --subnet 10.89.0.0/24 settings
docker network create --scope swarm --config-from settings configured
ip netns add guest
swarm-bin attachment add --network special --netns /run/netns/guest guest

node=$(docker node inspect -f '{{.ID}}' self)
create hello -p 8080 --label lb-policy=client-address --label "migrated.node-ids=$node=$node" hello

# Scaling down removes the replica that has failed, which leaves a gap in the slots.
create gap --replicas 2 --restart-delay 1h --hostname 'slot{{.Task.Slot}}' \
    --mount 'source=gap{{.Task.Slot}},target=/data' busybox sh -c 'hostname | grep slot2 && sleep 9999'
until docker service ps gap | grep Failed && docker service ps gap | grep 'gap.2.*Running.*Running'; do sleep 0.5; done
docker service scale -d gap=1
while docker service ps gap | grep gap.1; do sleep 0.5; done

create batch --replicas 2 --restart-condition none --hostname 'slot{{.Task.Slot}}' busybox sh -c 'hostname | grep slot1 || sleep 9999'
until docker service ps batch | grep Complete && docker service ps batch | grep 'Running.*Running'; do sleep 0.5; done
