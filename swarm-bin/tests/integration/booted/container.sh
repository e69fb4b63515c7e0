# Boots /run/server as an unprivileged container in the control group $CGROUP, and returns when it has shut down.
set -eu
root=/run/server

case ${1:-outside} in
outside)
    owner=$(stat -c %u $root)

    # The control group has no controllers, and a container cannot raise its limits.
    printf '%s\n' '[containers]' 'pids_limit = 0' 'default_ulimits = []' > $root/etc/containers/containers.conf

    # The engines' overlay file systems cannot be on another one.
    for store in /var/lib/docker /var/lib/containers; do
        install -d -o "$owner" -g "$owner" $store $root$store
        mountpoint -q $root$store || mount --bind $store $root$store
    done

    # A user namespace can mount /proc only if no part of it is covered.
    umount --quiet /proc/sys/kernel/random/boot_id || true
    find "$CGROUP" -mindepth 1 -type d -delete
    mkdir "$CGROUP/server"
    chown -R "$owner:$owner" "$CGROUP/server"

    unshare --user --net sleep infinity &
    holder=$!
    timeout 60 sh -c "until grep -qx sleep /proc/$holder/comm; do sleep 0.02; done"
    echo "0 $owner 65536" > /proc/$holder/uid_map
    echo "0 $owner 65536" > /proc/$holder/gid_map
    ip link add cable up master lan type veth peer eth0 address 02:00:00:00:99:50 netns $holder

    (
        echo 0 > "$CGROUP/server/cgroup.procs"
        exec nsenter -t $holder --user --net unshare --mount --uts --ipc --cgroup --pid --fork sh "$0" inside
    ) || true
    ip link delete cable
    kill $holder
    ;;
inside)
    mount --rbind $root $root
    cd $root
    mount -t sysfs sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs dev
    for device in /dev/full /dev/null /dev/random /dev/tty /dev/urandom /dev/zero; do
        touch .$device
        mount --bind $device .$device
    done
    mount --mkdir -t devpts -o gid=5,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx

    # The boot ID covers a part of /proc, so the engines need a second copy, for the reason above.
    mount -t proc proc proc
    mount --mkdir -t proc proc dev/uncovered-proc
    cat /proc/sys/kernel/random/uuid > dev/boot_id
    mount --bind dev/boot_id proc/sys/kernel/random/boot_id

    pivot_root . media
    umount --lazy /media
    mount --make-rshared /
    exec env --ignore-environment --default-signal container=other /sbin/init systemd.getty_auto=no
    ;;
esac
