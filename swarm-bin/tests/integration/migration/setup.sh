# Fills Docker's swarm, on node01.

# The stack uses the subnet that the ingress network of a new swarm has.
echo y | docker network rm ingress
while docker network inspect ingress || ssh node02 docker network inspect ingress; do sleep 0.5; done > /dev/null
until docker network create -d overlay --ingress --subnet 10.9.0.0/24 --opt com.docker.network.driver.mtu=1400 mesh; do sleep 0.2; done
docker network create -d overlay --attachable --subnet 10.1.0.0/24 front
docker network create -d overlay --opt encrypted --subnet 10.2.0.0/24 sealed
docker swarm update --task-history-limit 7
until docker node update --label-add disk=ssd node02; do sleep 0.2; done

printf swordfish > password
head -c 300000 /dev/urandom > binary
echo '{{.Service.Name}} {{secret "renamed"}}' > template
echo 'slot {{.Task.Slot}}' > settings
sed -i "s/FIRST_NODE/$(docker node inspect -f '{{.ID}}' node01)/" stack.yml

# Nothing but its data ties the database to node02, which a new swarm would not choose.
until docker node update --availability pause node01; do sleep 0.2; done
sed 's/replicas: 3/replicas: 2/' stack.yml > first.yml
docker stack deploy --resolve-image never -c first.yml shop
until [ "$(docker stack ps shop | grep -c node02)" -ge 4 ]; do sleep 0.2; done
until docker node update --availability active node01; do sleep 0.2; done
until docker service scale -d shop_shard=3; do sleep 0.2; done

docker service create -d --no-resolve-image --name job --mode replicated-job --network host \
    --mount type=bind,source=/root/out,target=/out busybox sh -c 'echo job >> /out/runs'
docker create --name stopped --network front busybox nslookup -type=a gateway.
