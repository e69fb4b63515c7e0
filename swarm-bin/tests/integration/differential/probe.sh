#!/bin/sh
# The program of the image `probe`. It prints what it observes as lines of `KEY VALUE`.
#
#   probe main              the task's process: records how it was started, and waits for a signal
#   probe inside            prints that record, and what a process of `docker exec` sees
#   probe dns KEY=NAME…     resolves names; a name may be preceded by a query type, as in `aaaa:web`

process() {
    tr '\0' '\n' < /proc/$$/environ | sed 's/^/env./; s/=/ =/'
    awk '/^(Uid|Gid|Groups|Umask|Cap...|NoNewPrivs|Seccomp|SigIgn):/ { sub(":", ""); $1 = "status." $1; print }' /proc/$$/status
    awk -F '  +' 'NR > 1 { gsub(" ", "-", $1); print "limit." $1, $2, $3 }' /proc/$$/limits
    echo "directory $(pwd)"
    echo "oom-score-adj $(cat /proc/$$/oom_score_adj)"
}

files() {
    echo "hostname $(hostname)"
    echo "domainname $(cat /proc/sys/kernel/domainname)"
    echo "etc.hostname $(cat /etc/hostname)"
    echo "first-process $(tr '\0' ' ' < /proc/1/cmdline)"
    # Docker 28 spells fe00::0 as fe00::, which is the same address.
    awk '!/^#/ { sub(/::0$/, "::", $1); for (i = 2; i <= NF; i++) print "etc.hosts." $i, $1 }' /etc/hosts
    # Scripts read their own address from the last line. With several networks, Docker's order varies.
    echo "etc.last-host $(awk 'END { print $2 }' /etc/hosts)"
    awk '!/^#/ && NF { $1 = "etc.resolv." $1; print }' /etc/resolv.conf

    # The options of the file system itself name the engine's directories, except for tmpfs.
    awk '{ type = $(NF - 2); print "mount." $5, type, $6, ($7 == "-" ? "" : substr($7, 1, 6)), (type == "tmpfs" ? $NF : "") }' /proc/self/mountinfo
    echo "own-id-in-mountinfo $(grep ' /etc/hostname ' /proc/self/mountinfo | grep -o 'containers/[0-9a-f]\{64\}')"

    for file in /* /.[a-z]* /dev/* /etc/* /mnt/* /run/* /run/secrets/* /var/run/*; do
        if [ -e "$file" ] && [ "$file" != /proc ]; then stat -c 'file.%n %F %u:%g %a' "$file"; fi
    done
    for file in /settings /etc/filled.conf /run/secrets/*; do
        if [ -r "$file" ]; then echo "content.$file $(cat "$file")"; fi
    done
}

network() {
    for name in core/somaxconn ipv4/ip_unprivileged_port_start ipv4/ping_group_range ipv4/ip_local_port_range \
        ipv4/tcp_keepalive_time ipv4/conf/all/rp_filter ipv6/conf/all/disable_ipv6 ipv6/conf/lo/disable_ipv6; do
        echo "sysctl.$name" $(cat /proc/sys/net/$name)
    done

    # In the network `host`, the rest would describe the node and the devices of its swarm.
    if ip -o address | grep -q ' 192.168.99.1/'; then
        echo "network host"
        return
    fi

    # Docker numbers the interfaces in no fixed order, so they are identified by their addresses.
    echo "interfaces" $(ls /sys/class/net)
    ip -o address | while read -r _ device _ address _; do
        case $address in fe80:*) address=link-local ;; esac
        echo "interface.$address mtu $(cat /sys/class/net/$device/mtu)"
    done
    ip route | sed 's/ dev [a-z0-9]*//; s/^/route./; s/  */ /g'
    netstat -ltun | awk 'NR > 2 { sub(/^127.0.0.11:.*/, "127.0.0.11", $4); print "listening." $1, $4 }'
}

# resolve KEY NAME: prints the records, or the error code.
resolve() {
    case $2 in *:*) type=${2%%:*} ;; *) type=a ;; esac
    nslookup -timeout=2 -type=$type "${2#*:}" 2>&1 | awk -v key="$1" '
        /^Name:/ { is_answer = 1 }
        is_answer && /^Address/ { print key, $2 }
        / = / { print key, $NF }
        /server can.t find/ { print "error." key, $NF }
        /timed out|unreachable/ { print "error." key, "no response" }'
}

case $1 in
main)
    trap 'exit ${EXIT_CODE:-0}' TERM
    trap 'exit 10' USR1
    echo "to stdout"
    echo "to stderr" >&2
    streams=$(for fd in 0 1 2; do readlink /proc/$$/fd/$fd; done | sed 's/:.*//')
    { process; echo streams $streams; } | sed 's/^/process./' > /dev/shm/starting
    httpd -p 0.0.0.0:8080 -h /var/lib/www 2> /dev/null
    mv /dev/shm/starting /dev/shm/started
    sleep 3600 &
    wait
    ;;
inside)
    cat /dev/shm/started || exit
    process | sed 's/^/exec./'
    files
    network
    ;;
dns)
    shift
    # In parallel, because in an internal network Docker does not respond to queries that it cannot forward.
    for query; do
        resolve "${query%%=*}" "${query#*=}" &
    done
    wait
    ;;
esac
