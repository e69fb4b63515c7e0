# Replaces a machine's systemd units with a minimal set, so that none of the test host's services start.
set -eu
systemd=$(dirname "$(realpath /lib/systemd/systemd)")
mkdir -p /root/units/multi-user.target.wants
cd /root/units

for unit in shutdown.target umount.target final.target poweroff.target reboot.target \
    systemd-poweroff.service systemd-reboot.service; do
    cp "$systemd/system/$unit" .
done
cp /root/swarm-bin*.service .
sed -i 's|/usr/bin/swarm-bin|/usr/local/bin/swarm-bin|' swarm-bin*.service
ln -s ../swarm-bin.service ../networking.service multi-user.target.wants

unit() { name=$1; shift; printf '%s\n' '[Unit]' "$@" > "$name"; }
unit local-fs.target DefaultDependencies=no Conflicts=shutdown.target
unit sysinit.target 'Wants=local-fs.target systemd-journald.service' 'After=local-fs.target systemd-journald.service'
unit basic.target Requires=sysinit.target After=sysinit.target
unit multi-user.target Requires=basic.target After=basic.target AllowIsolate=yes
unit network.target
unit network-online.target After=network.target
unit networking.service Wants=network.target Before=network.target '[Service]' Type=oneshot RemainAfterExit=yes \
    'ExecStart=ip link set eth0 up' 'ExecStop=ip link set eth0 down'
unit systemd-journald.socket DefaultDependencies=no '[Socket]' PassCredentials=yes \
    ListenDatagram=/run/systemd/journal/socket ListenStream=/run/systemd/journal/stdout
unit systemd-journald.service DefaultDependencies=no Requires=systemd-journald.socket After=systemd-journald.socket \
    '[Service]' Type=notify "ExecStart=$systemd/systemd-journald" StandardOutput=null

mount --bind /root/units "$systemd/system"
for folder in /etc/systemd "$systemd/system-generators" "$systemd/system-shutdown"; do
    [ ! -d "$folder" ] || mount -t tmpfs tmpfs "$folder"
done
uname -n > /etc/hostname
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
rm -f /etc/default/swarm-bin
mkdir /var/log/journal

# The address moves to systemd's network namespace. A user namespace can mount /proc only if no part of it is covered.
ip address flush dev eth1
umount /proc/sys/kernel/random/boot_id
