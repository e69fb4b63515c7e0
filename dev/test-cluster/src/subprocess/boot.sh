# The first process of a machine. It runs in new namespaces, and turns this computer's files into those of a fresh host.
#   DISK       the folder with everything that survives a reboot
#   LAYERS     folders with `usr/` and `etc/`, separated by spaces; the first has priority
#   SWARM_BIN  the program to install
set -eu

# overlay FOLDER LOWER: the folder shows LOWER, and changes go to the disk.
overlay() {
    mkdir -p "$DISK/changes$1" "$DISK/work$1"
    mount -t overlay -o "lowerdir=$2,upperdir=$DISK/changes$1,workdir=$DISK/work$1" overlay "$1"
}

install_files() {
    rm -rf /etc/cni /etc/containerd /etc/containers /etc/docker /etc/nomad.d /etc/resolv.conf
    for layer in $LAYERS; do
        if [ -d "$layer/etc" ]; then cp -r "$layer/etc/." /etc; fi
    done
    echo "nameserver 192.168.99.254" > /etc/resolv.conf
    echo "127.0.0.1 localhost $(uname -n)" > /etc/hosts

    rm -f /usr/local/bin/swarm-bin
    touch /usr/local/bin/swarm-bin "$DISK/installed"
}

overlay /usr "$(for layer in $LAYERS; do printf '%s/usr:' "$layer"; done)/usr"
overlay /etc /etc
[ -e "$DISK/installed" ] || install_files
mount --bind -o ro "$SWARM_BIN" /usr/local/bin/swarm-bin

for folder in /opt /root /var/cache /var/lib /var/log /var/tmp; do
    mkdir -p "$DISK/own$folder"
    mount --bind "$DISK/own$folder" "$folder"
done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount --make-rshared /

cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id

# Control groups are read-only, so that no process leaves the group of the test. Outside of a new cgroup namespace, the
# mount would change the options of the computer's hierarchy.
umount --lazy /sys
mount -t sysfs sysfs /sys
unshare --cgroup mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -o remount,bind,ro /sys/fs/cgroup

echo booted

# The kernel reaps the children of a process that ignores SIGCHLD.
exec env --ignore-signal=CHLD sleep infinity
