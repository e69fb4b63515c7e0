#!/bin/sh
# Creates the namespace `peer` with a plain Linux VXLAN device. `ip netns delete peer` removes it all.
set -eu

# The underlay: this host is 192.0.2.1, and the peer is 192.0.2.2.
ip netns add peer
ip link add underlay type veth peer name underlay netns peer
ip address add 192.0.2.1/24 dev underlay
ip link set underlay up
ip -n peer address add 192.0.2.2/24 dev underlay
ip -n peer link set underlay up

# Without `dstport`, Linux would use port 8472.
ip -n peer link add vxlan0 address 02:00:00:00:00:02 type vxlan id 42 remote 192.0.2.1 dstport 4789 dev underlay
ip -n peer link set vxlan0 up
ip -n peer address add 10.9.0.2/24 dev vxlan0
ip -n peer address add fd09::2/64 dev vxlan0 nodad
