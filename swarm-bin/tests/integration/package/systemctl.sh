#!/bin/sh
# Stands in for systemd, which cannot run with the read-only control groups of a machine. It starts and stops the daemon as
# the installed unit says. The real systemctl does everything that only concerns files.
set -eu
unit=/usr/lib/systemd/system/swarm-bin.service
setting() { sed -n "s/^$1=-\{0,1\}//p" $unit; }
is_active() { [ -e /run/unit.pid ] && [ -e "/proc/$(cat /run/unit.pid)" ]; }

start() {
    . "$(setting EnvironmentFile)"
    eval "$(setting ExecStart) >> /var/log/daemon.log 2>&1 &"
    echo $! > /run/unit.pid
}

stop() {
    is_active || return 0
    # With any other mode, systemd would also kill the tasks.
    [ "$(setting KillMode)" = process ] || kill -KILL -1
    kill "$(cat /run/unit.pid)"
    while is_active; do sleep 0.1; done
}

case " $* " in
    *" daemon-reload "*) ;;
    *" systemd-networkd.service "*) exit 3 ;;
    *" is-active "*) is_active ;;
    *" restart "*) stop; start ;;
    *" stop "*) stop ;;
    *) exec /usr/bin/systemctl --root=/ "$@" ;;
esac
