# Boots /run/server in an emulated machine with the distribution's kernel, and returns when it has shut down.
set -eu

if [ ! -e /root/disk ]; then
    mkfs.ext4 -q -d /run/server /root/disk 4G
    ip tuntap add cable mode tap
    ip link set cable up master lan
fi

# An old CPU model without mitigations is faster to emulate.
exec qemu-system-x86_64 -cpu Westmere -smp 2 -m 3072 -nodefaults -display none -no-reboot -serial stdio \
    -drive file=/root/disk,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=disk \
    -nic tap,ifname=cable,script=no,downscript=no,model=virtio-net-pci -device virtio-rng-pci \
    -kernel /run/server/boot/vmlinuz-* \
    -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet net.ifnames=0 mitigations=off cryptomgr.notests no_timer_check
        systemd.getty_auto=no systemd.default_timeout_start_sec=600'
