# Does what an installer would, on a copy of the distribution in /run/server. Runs on the machine that will boot it.
#   LAYER    the output of dev/scripts/distribution
#   ENGINE   docker or podman; the other one is switched off
set -eu
mkdir /run/server /root/changes /root/work
chown --reference "$LAYER/root" /root/changes
mount -t overlay -o "lowerdir=$LAYER/root,upperdir=/root/changes,workdir=/root/work" overlay /run/server

ssh-keygen -q -t ed25519 -N '' -f /root/key
mkdir /root/.ssh
printf '%s\n' 'HostName 192.168.99.50' 'IdentityFile /root/key' 'StrictHostKeyChecking no' 'LogLevel error' \
    'KexAlgorithms curve25519-sha256' 'ServerAliveInterval 10' 'ServerAliveCountMax 9' \
    'Match user root' 'ControlMaster auto' 'ControlPath /run/ssh' 'ControlPersist yes' > /root/.ssh/config

cd /run/server
cp /root/key.pub etc/ssh/keys
echo 'AuthorizedKeysFile /etc/ssh/keys' > etc/ssh/sshd_config.d/keys.conf
echo server > etc/hostname
echo '127.0.0.1 localhost server' > etc/hosts
systemd-id128 new > etc/machine-id
ln -sf /run/systemd/resolve/stub-resolv.conf etc/resolv.conf
echo 'network: {version: 2, ethernets: {eth0: {addresses: [192.168.99.50/24], accept-ra: false}}}' > etc/netplan/lan.yaml
chmod 600 etc/netplan/lan.yaml
cp /var/lib/busybox.tar root/

case $ENGINE in
    docker) systemctl --quiet --root . mask podman.service podman.socket ;;
    podman) systemctl --quiet --root . mask docker.service docker.socket containerd.service
        systemctl --quiet --root . enable podman.socket ;;
esac
find etc root -user 0 -exec chown --no-dereference --reference . {} +

# The server's cable will go into this bridge.
address=$(ip -4 -brief address show eth1 | awk '{ print $3 }')
ip address flush dev eth1
ip link add lan address 02:00:00:00:99:fe up type bridge
ip link set eth1 master lan
ip address add "$address" dev lan
