# Prints all that must be the same on this host after a migration.

inside() { name=$1; shift; docker exec "$(docker ps -q -f "name=^$name")" "$@"; }

for shard in $(docker ps --format '{{.Names}}' -f name=^shop_shard | sort); do
    echo "${shard%.*}"
    docker exec "$shard" grep . /data/id
done
sort out/runs

if [ "$(hostname)" = node02 ]; then
    inside shop_db psql -U postgres -Atc 'select * from guests'
    exit
fi

inside shop_web sha256sum /run/secrets/binary
inside shop_web cat /run/secrets/template /settings
inside shop_web nslookup -type=a gateway. | grep 10.1.0.77
inside shop_web nc tasks.shop_db 5432 -e true
curl -fsS -m 5 192.168.99.2:81 | grep -o 'web answers'

docker stack ls
docker service inspect -f '{{range .Endpoint.Ports}}{{println "port" .PublishedPort}}{{end}}' shop_web | sort
docker node inspect -f '{{.Spec.Labels.disk}} {{.Spec.Availability}}' node01 node02
docker info -f '{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}'
docker network inspect -f '{{.Name}} {{.Ingress}} {{(index .IPAM.Config 0).Subnet}}' mesh front sealed shop_back
docker network inspect sealed | grep -o '"encrypted"'
for kind in service secret config; do docker $kind ls --format '{{.Name}}' | sort; done
