# Prepares a machine whose `docker` command reaches a new swarm: the image `probe`, and what options.txt refers to.

# configure.sh has left the files of the image `busybox` here.
cd /run/image/files
install -m 755 /root/probe.sh probe
printf 'root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n' > etc/passwd
printf 'root:x:0:\napp:x:1000:\nstaff:x:50:\nusers:x:100:app\n' > etc/group
# A task that mounts the machine's /usr can run its programs.
ln -s usr/lib usr/lib64 .
tar -c . | /usr/bin/docker -H unix:///run/docker.sock import -c 'CMD ["/probe", "main"]' -c 'ENV PATH=/bin FROM_IMAGE=yes' \
    -c 'EXPOSE 8080' -c 'LABEL from=image' -c 'VOLUME /mnt/image' - probe
cd

# The update is refused as "out of sequence" if the new node reports its status at the same time.
until docker node update --label-add zone=a "$(hostname)"; do sleep 0.2; done

# The client sorts the networks of a service by ID, but DNS must prefer them in the order of their names. So the two orders must differ.
create_network() {
    # The subnet of a network that was just removed may not be free yet.
    until docker network create -d overlay "$@"; do sleep 0.2; done
}
until
    front=$(create_network --subnet 10.1.0.0/24 front)
    back=$(create_network --subnet 10.2.0.0/24 --attachable --label of=network back)
    expr "x$front" '<' "x$back"
do
    docker network rm front back
done
docker network create -d overlay --subnet 10.3.0.0/24 --internal internal
echo swordfish | docker secret create key -
echo sesame | docker secret create other-key -
echo hello | docker config create settings -
echo '{{.Service.Name}} {{env "FILLED"}}' | docker config create --template-driver golang template -
echo FROM_FILE=yes > settings.env
