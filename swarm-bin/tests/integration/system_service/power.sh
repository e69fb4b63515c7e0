# power.sh on ADDRESS: runs systemd inside a machine until it powers off.
#
# systemd gets its own user namespace, control group and /dev, and sees the root file system and the kernel's global
# settings read-only. So neither its boot nor its shutdown can reach the test host.
set -eu

wait_for() { timeout 60 sh -c "until $1; do sleep 0.02; done"; }

case $1 in
on)
    rm -f /root/init.pid /root/mapped /root/forked
    unshare --user sh "$0" user &
    wait_for "[ \$(readlink /proc/$!/ns/user) != '$(readlink /proc/self/ns/user)' ]"
    echo '0 0 65536' > /proc/$!/uid_map
    echo '0 0 65536' > /proc/$!/gid_map
    echo $! > "$CGROUP/cgroup.procs"
    touch /root/mapped

    wait_for '[ -e /root/forked ]'
    init=$(tr -d ' ' < /proc/$!/task/$!/children)
    ip link add eth0 link eth1 address "02:00:00:00:99:0${2##*.}" netns "$init" type macvlan
    nsenter -t "$init" -n ip address add "$2/24" dev eth0
    echo "$init" > /root/init.pid
    wait
    ;;
user)
    wait_for '[ -e /root/mapped ]'
    exec unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc sh "$0" init
    ;;
init)
    touch /root/forked
    wait_for '[ -s /root/init.pid ]'
    mount -t tmpfs tmpfs /tmp
    mount -t tmpfs -o mode=755 tmpfs /run
    mkdir -p /run/dev/shm /run/dev/pts
    for device in null zero random urandom; do
        touch /run/dev/$device
        mount --bind /dev/$device /run/dev/$device
    done
    mount --rbind /run/dev /dev

    mount -t sysfs -o ro sysfs /sys
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    for folder in fs kernel vm; do mount --bind -o ro /proc/sys/$folder /proc/sys/$folder; done
    cat /proc/sys/kernel/random/uuid > /run/boot_id
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
    mount -o remount,bind,ro /

    exec env -i container=other /lib/systemd/systemd --system --unit=multi-user.target --log-target=journal
    ;;
esac
