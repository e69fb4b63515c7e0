# Fills Docker's swarm with things that the export has to report. Runs on node01.

create() { docker service create -d --no-resolve-image --stop-signal KILL --name "$@"; }
here="--constraint node.hostname==node01"

# The tunnels are in this subnet.
docker network create -d overlay --attachable --subnet 10.77.0.0/24 private
docker network create -d overlay --attachable front

docker run -d --name fixed --network private --ip 10.77.0.50 --network-alias web --network-alias web.front --label allow-from=none -p 80 busybox sleep 9999
docker create --name options --network name=front,driver-opt=a=b --link fixed --link-local-ip 169.254.1.1 -p 9:9/sctp busybox
docker run -d --name squatter -p 8080:80 -v /var/run/docker.sock:/api.sock busybox sleep 9999

docker tag busybox rebuilt
docker volume create notes
ssh node02 docker tag busybox example/remote
create web $here --network front -p 8080:80 --label allow-from=none busybox sleep 9999
create router $here --cap-add NET_ADMIN --mount type=bind,source=/run,target=/host --mount 'source=v{{.Node.ID}},target=/data' busybox sleep 9999
create rebuilt $here rebuilt sleep 9999
create remote --constraint node.hostname==node02 --network front example/remote sleep 9999
while docker service ls | grep -q 0/1; do sleep 0.5; done

ssh node02 docker run -d --network front busybox sleep 9999
docker commit squatter rebuilt
create hello --replicas 0 builtin/hello
create stopped $here --replicas 0 --mount source=notes,target=/data busybox
create failed $here --restart-condition none busybox false
until docker service ps failed | grep Failed; do sleep 0.5; done

echo '{{secret "missing"}}' | docker secret create --template-driver golang template -

iptables -I DOCKER-USER -i docker_gwbridge -p tcp --dport 25 -j DROP
