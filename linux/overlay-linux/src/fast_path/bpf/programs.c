// The programs of the fast path; `../mod.rs` shows where each is attached. After a change, run
// dev/scripts/bpf to update programs.o.
//
// A program cannot see the host's routes, firewall or IPsec policies. So it only repeats what the
// kernel has just done with a similar packet: that packet grants a short *lease*, and when the
// lease expires, the next packet takes the ordinary path again. This needs no process.

#include <linux/if_packet.h>
#include <linux/pkt_cls.h>

#include "tunnel.h"

// Leaves the packet, unchanged, to any further filters and then to nftables.
#define ORDINARY_PATH TC_ACT_UNSPEC

#define LEASE_NS (100 * 1000 * 1000ULL)

// The programs pass notes to each other in `tc_index`, which routing and netfilter leave alone.
#define MAX_TICKET 0xeffe   // from 1 up to this: the packet can renew a lease for sending
#define NOTE_SENT 0xefff    // we have encapsulated this packet
#define NOTE_ARRIVED 0xf000 // plus the slot of the peer whose lease it can renew

#define PROBE_FLAGS 0x01        // the first byte of a path MTU probe
#define PROBE_MAC_PREFIX 0x02ec // of samples and echoes, which end at a socket of the host
#define HOST_MAC_PREFIX 0x0242  // followed by the host's ingress address

INLINE bool has_expired(__u64 lease)
{
    return lease <= bpf_ktime_get_coarse_ns();
}

INLINE __u64 new_lease(void)
{
    return bpf_ktime_get_coarse_ns() + LEASE_NS;
}

INLINE int verdict_after(enum outcome failure)
{
    return failure == UNTOUCHED ? ORDINARY_PATH : TC_ACT_SHOT;
}

// In an overlay network, both addresses must belong to the endpoint. Packets for a router's other
// networks thus take the ordinary path, which knows who may send them.
INLINE const struct destination *find_destination(const struct settings *host, __be32 vni,
                                                  const struct packet *packet)
{
    struct key key = {.scope = vni, .mac = packet->ethernet.to, .version = packet->version};
    if (vni != host->mesh_vni)
        key.ip = packet->destination;
    return bpf_map_lookup_elem(&destinations, &key);
}

INLINE const struct destination *find_behind_port(__u32 port, const struct packet *packet)
{
    struct key key = {port, packet->ethernet.to, packet->version, true, packet->destination};
    return bpf_map_lookup_elem(&destinations, &key);
}

// Finds the network of the tunnel device on which the program runs.
INLINE const struct source *find_network(struct __sk_buff *skb)
{
    struct key key = {.scope = skb->ifindex};
    return bpf_map_lookup_elem(&sources, &key);
}

// bpf_redirect_peer would save a queue, but the counters of the host's end would miss the packet.
INLINE int enter_workload(const struct destination *to)
{
    return bpf_redirect(to->link, 0);
}

// Counts a packet that goes from one link of this host to another. Returns whether it may.
INLINE bool count_local(void)
{
    struct traffic *counters = element(&traffic, LOCAL_SLOT);
    if (!counters || !is_anchored())
        return false;
    counters->sent_packets++;
    return true;
}

// Networks in user space, such as encrypted ones. Their frames never get from here to the uplink.

INLINE int send_behind_port(struct __sk_buff *skb, __u32 port, const struct packet *packet)
{
    const struct destination *to = find_behind_port(port, packet);
    if (!to || !count_local())
        return ORDINARY_PATH;
    if (to->kind != REMOTE)
        return enter_workload(to);

    skb->mark = 0;
    return bpf_redirect(port, BPF_F_INGRESS);
}

// The process has checked these frames. It merges some of a flow's packets and not others, so this
// takes both kinds, or they could overtake each other.
SEC("classifier")
int from_process(struct __sk_buff *skb)
{
    struct packet packet;
    const struct settings *host = active_settings();
    const struct source *network = find_network(skb);
    if (!host || !network || !parse_ip(start_of(skb), end_of(skb), skb->len, &packet))
        return ORDINARY_PATH;

    const struct destination *to = find_behind_port(network->port, &packet);
    if (!to || to->kind == REMOTE || !count_local())
        return ORDINARY_PATH;
    return enter_workload(to);
}

// Sending

INLINE int send(struct __sk_buff *skb, const struct settings *host, __be32 vni,
                const struct destination *to, const struct packet *packet)
{
    struct peer *peer = bpf_map_lookup_elem(&peers, &to->vtep);
    if (!peer || !peer->is_enabled)
        return ORDINARY_PATH;

    // A container on a macvlan sends through the uplink too, and can imitate any tunnel packet and any
    // fixed note. So a lease takes a random ticket, which is good for one use.
    if (has_expired(peer->path.expires) || packet->segment_len > peer->path.max_len) {
        if (!peer->ticket)
            peer->ticket = 1 + bpf_get_prandom_u32() % MAX_TICKET;
        skb->tc_index = peer->ticket;
        return ORDINARY_PATH;
    }

    struct traffic *counters = element(&traffic, peer->slot);
    if (!counters)
        return ORDINARY_PATH;

    // GRO only merges packets whose identification counts up by one for each segment, as the
    // inner one of TCP does.
    bool has_sequence = packet->version == 4 && packet->protocol == IPPROTO_TCP;
    struct envelope envelope = {
        .host = host,
        .vtep = &to->vtep,
        .path = &peer->path,
        .vxlan = {VXLAN_HAS_VNI, vni},
        .sequence = has_sequence    ? bpf_ntohs(packet->ip.words[offsetof(struct iphdr, id) / 2])
                    : skb->gso_size ? bpf_get_prandom_u32()
                                    : counters->sent_packets,
        .frame_sum = host->version == 4 ? 0 : sum_of_frame(packet),
    };

    __u32 len = skb->len + sizeof(struct vxlan);
    enum outcome outcome = encapsulate(skb, &envelope, packet);
    if (outcome != DONE)
        return verdict_after(outcome);

    counters->sent_packets++;
    counters->sent_bytes += len;
    skb->mark = 0;
    skb->tc_index = NOTE_SENT;
    return bpf_redirect(peer->path.link, 0);
}

INLINE int send_in_overlay(struct __sk_buff *skb, const struct settings *host,
                           const struct packet *packet)
{
    // This is the source guard: there are only entries for a link's own addresses. Those of a gateway
    // link have no IP address, and must not be taken for the source 0.0.0.0.
    struct key key = {skb->mark, packet->ethernet.from, packet->version, false, packet->source};
    const struct source *from = bpf_map_lookup_elem(&sources, &key);
    if (!from || packet->segment_len > from->mtu)
        return ORDINARY_PATH;
    if (from->port)
        return send_behind_port(skb, from->port, packet);
    if (from->vni == host->mesh_vni)
        return ORDINARY_PATH;

    const struct destination *to = find_destination(host, from->vni, packet);
    if (!to)
        return ORDINARY_PATH;
    if (to->kind == REMOTE)
        return send(skb, host, from->vni, to, packet);
    return count_local() ? enter_workload(to) : ORDINARY_PATH;
}

// The entry host has already applied its firewall, conntrack and DNAT to these.
SEC("classifier")
int mesh_request(struct __sk_buff *skb)
{
    // A mark could select another route for the tunnel packet.
    struct packet packet;
    const struct settings *host = active_settings();
    if (!host || skb->mark || !parse_frame(skb, 0, &packet))
        return ORDINARY_PATH;

    const struct destination *to = find_destination(host, host->mesh_vni, &packet);
    if (!to || to->kind != REMOTE)
        return ORDINARY_PATH;
    return send(skb, host, host->mesh_vni, to, &packet);
}

// Returns the last 32 bits of the packet's source if that is a mesh address, and otherwise 0.
INLINE __be32 mesh_source(const struct settings *host, const struct packet *packet)
{
    const __be32 *words = packet->source.words;
    if (packet->version == 4)
        return words[0] & bpf_htonl(0xff000000) ? 0 : words[0];

    const __be32 *prefix = host->mesh_prefix;
    return words[0] == prefix[0] && words[1] == prefix[1] && words[2] == prefix[2] ? words[3] : 0;
}

INLINE int send_mesh_reply(struct __sk_buff *skb, const struct settings *host, __be32 mesh_addr,
                           struct packet *packet)
{
    // On a gateway link, the destination MAC address names the workload in both directions.
    struct key key = {.scope = skb->mark, .mac = packet->ethernet.to, .version = packet->version};
    const struct source *from = bpf_map_lookup_elem(&sources, &key);
    if (!from || !is_same_mac(&from->mac, &packet->ethernet.from))
        return ORDINARY_PATH;
    if (packet->segment_len > from->mtu || !take_mesh_hop(packet))
        return ORDINARY_PATH;

    // Only hosts have an entry with an IP address, so a reply cannot be aimed at a workload.
    __be32 entry_host = mesh_addr ^ from->ingress_addr;
    key.scope = from->vni;
    key.mac = (struct mac){{bpf_htons(HOST_MAC_PREFIX), entry_host, entry_host >> 16}};
    key.version = 4;
    key.ip.words[0] = entry_host;
    const struct destination *to = bpf_map_lookup_elem(&destinations, &key);
    if (!entry_host || !to || to->kind != REMOTE)
        return ORDINARY_PATH;

    packet->ethernet.to = key.mac;
    packet->ethernet.from = host->mesh_mac;
    __u32 len = skb->len;
    int verdict = send(skb, host, from->vni, to, packet);
    if (verdict == TC_ACT_REDIRECT && !store_ip(skb, skb->len - len + ETH_HLEN, packet))
        return TC_ACT_SHOT;
    return verdict;
}

// On a workload's own link, a checksum could still overwrite the headers that we check. So this runs
// where its frames have become final, and their mark holds the index of that link.
SEC("classifier")
int from_workload(struct __sk_buff *skb)
{
    struct packet packet;
    const struct settings *host = active_settings();
    if (!host || !parse_frame(skb, 0, &packet))
        return ORDINARY_PATH;

    if (!skb->gso_size && skb->ifindex != host->finished_link)
        return ORDINARY_PATH;

    __be32 mesh_addr = mesh_source(host, &packet);
    if (mesh_addr)
        return send_mesh_reply(skb, host, mesh_addr, &packet);
    return send_in_overlay(skb, host, &packet);
}

// Grants a lease for the way that this packet is taking.
INLINE void record_path(struct path *path, const struct __sk_buff *skb, const struct packet *outer,
                        __u32 max_len)
{
    path->link = skb->ifindex;
    path->to = outer->ethernet.to;
    path->from = outer->ethernet.from;
    path->ttl = ttl_of(outer);
    path->max_len = max_len;
    path->expires = new_lease();
}

// Grants the leases for sending. A tunnel packet that gets here with its ticket has been routed, has
// passed the firewall, and was neither encrypted nor fragmented.
SEC("classifier")
int to_uplink(struct __sk_buff *skb)
{
    if (skb->tc_index == NOTE_SENT) {
        skb->tc_index = 0;
        return ORDINARY_PATH;
    }

    struct tunnel tunnel;
    const struct packet *outer = &tunnel.outer;
    const struct settings *host = match_port(skb);
    if (!host || !parse_tunnel(skb, host, &tunnel) || !is_same_address(&outer->source, &host->vtep))
        return ORDINARY_PATH;

    struct peer *peer = bpf_map_lookup_elem(&peers, &outer->destination);
    if (!peer || !is_anchored())
        return ORDINARY_PATH;

    bool has_ticket = skb->tc_index && skb->tc_index == peer->ticket;
    if (has_ticket) {
        peer->ticket = 0;
        skb->tc_index = 0;
    }

    // The administrator's rules have classified this packet, and would miss ours.
    if (skb->mark || outer->traffic_class & ~ECN_MASK)
        return ORDINARY_PATH;

    // An ordinary probe shows the way for our own.
    if (*(__u8 *)&tunnel.header.vxlan == PROBE_FLAGS) {
        record_path(&peer->probe_path, skb, outer, 0);
        return ORDINARY_PATH;
    }

    struct packet inner;
    if (!has_ticket || TC_H_MAJ(skb->priority) || !parse_frame(skb, overhead_of(outer->version), &inner))
        return ORDINARY_PATH;

    // A lease is never extended, so that every size has to be confirmed again. If two CPUs race here,
    // they write the same next hop, and a length that one of them has seen pass.
    if (has_expired(peer->path.expires))
        record_path(&peer->path, skb, outer, inner.segment_len);
    else if (inner.segment_len > peer->path.max_len)
        peer->path.max_len = inner.segment_len;
    return ORDINARY_PATH;
}

// Receiving

INLINE bool is_mesh_request(const struct destination *to)
{
    return to->kind == MESH_WORKLOAD || to->kind == MESH_ROUTER;
}

// Finds the local receiver of a frame from the tunnel, and adapts the copy of the headers to it.
INLINE const struct destination *route_inwards(const struct settings *host, __be32 vni,
                                               struct packet *packet)
{
    const struct mac *sender = &packet->ethernet.from;
    if (sender->words[0] == bpf_htons(PROBE_MAC_PREFIX) || is_same_mac(sender, &host->mesh_mac))
        return NULL;

    const struct destination *to = find_destination(host, vni, packet);
    if (!to || to->kind == REMOTE || packet->segment_len > to->mtu)
        return NULL;

    if (is_mesh_request(to)) {
        if (!take_mesh_hop(packet))
            return NULL;
        packet->ethernet.to = to->mac;
    }
    return to;
}

INLINE int deliver(struct __sk_buff *skb, __u32 slot, const struct destination *to,
                   const struct packet *packet)
{
    if (bpf_skb_store_bytes(skb, 0, &packet->ethernet, ETH_HLEN, 0))
        return TC_ACT_SHOT;
    if (is_mesh_request(to) && !store_ip(skb, ETH_HLEN, packet))
        return TC_ACT_SHOT;

    struct traffic *counters = element(&traffic, slot);
    if (counters) {
        counters->received_packets++;
        counters->received_bytes += skb->len + sizeof(struct vxlan);
    }

    if (to->kind != MESH_HOST)
        return enter_workload(to);

    // Replies of the routing mesh still need the host's conntrack and firewall.
    skb->priority = 0;
    return bpf_redirect(to->link, BPF_F_INGRESS);
}

// A network card may leave the inner headers outside the linear part of the buffer.
INLINE bool pull_and_parse(struct __sk_buff *skb, __u32 offset, struct packet *packet)
{
    __be16 *type = start_of(skb) + offset + offsetof(struct ethernet, type);
    bool is_ipv4 = (void *)(type + 1) <= end_of(skb) && *type == bpf_htons(ETH_P_IP);

    __u32 len = offset + ETH_HLEN + ip_header_len(is_ipv4 ? 4 : 6) + sizeof(struct tcphdr);
    if (len > skb->len)
        len = skb->len;
    if (end_of(skb) - start_of(skb) < len)
        bpf_skb_pull_data(skb, len);
    return parse_frame(skb, offset, packet);
}

SEC("classifier")
int from_uplink(struct __sk_buff *skb)
{
    struct tunnel tunnel;
    const struct packet *outer = &tunnel.outer;
    const struct settings *host = match_port(skb);
    if (!host || skb->pkt_type != PACKET_HOST || !parse_tunnel(skb, host, &tunnel))
        return ORDINARY_PATH;
    if (tunnel.header.vxlan.flags != VXLAN_HAS_VNI)
        return ORDINARY_PATH;

    const struct peer *peer = bpf_map_lookup_elem(&peers, &outer->source);
    if (!peer || !peer->is_enabled || !is_same_address(&outer->destination, &host->vtep))
        return ORDINARY_PATH;

    struct packet inner;
    if (!pull_and_parse(skb, overhead_of(outer->version), &inner))
        return ORDINARY_PATH;

    // The kernel can verify more checksums than we can, and knows how to pass a congestion mark on (RFC 6040).
    __u32 ecn = outer->traffic_class & ECN_MASK;
    bool needs_kernel = !is_intact(skb, &tunnel, &inner) || (ecn && ecn != (inner.traffic_class & ECN_MASK));

    const struct destination *to = route_inwards(host, tunnel.header.vxlan.vni, &inner);
    __u64 *lease = element(&arrivals, peer->slot);
    if (!to || !lease)
        return ORDINARY_PATH;

    // The packet will wait in the queue of the VXLAN device. Without a lease, its successors queue behind it.
    if (needs_kernel)
        *lease = 0;

    if (needs_kernel || has_expired(*lease)) {
        // A packet that IPsec has decrypted does not show that plaintext is welcome.
        struct bpf_xfrm_state ipsec;
        if (bpf_skb_get_xfrm_state(skb, 0, &ipsec, sizeof(ipsec), 0))
            skb->tc_index = NOTE_ARRIVED + peer->slot;
        return ORDINARY_PATH;
    }

    bool is_passed_on = to->kind != WORKLOAD && to->kind != MESH_WORKLOAD;
    enum outcome outcome = decapsulate(skb, outer->version, &inner, is_passed_on);
    return outcome == DONE ? deliver(skb, peer->slot, to, &inner) : verdict_after(outcome);
}

// Grants the leases for receiving. A frame that gets here has passed the reverse path filter, the
// firewall and the IPsec policies.
SEC("classifier")
int from_tunnel(struct __sk_buff *skb)
{
    if (skb->tc_index <= NOTE_ARRIVED)
        return ORDINARY_PATH;
    __u32 slot = skb->tc_index - NOTE_ARRIVED;
    skb->tc_index = 0;

    __u64 *lease = element(&arrivals, slot);
    const struct settings *host = active_settings();
    const struct source *network = find_network(skb);
    if (!lease || !host || !network || !is_anchored())
        return ORDINARY_PATH;
    *lease = new_lease();

    // Deliver the frame now, or its successors could overtake it in the queue of the veth pair.
    struct packet packet;
    if (!parse_frame(skb, 0, &packet))
        return ORDINARY_PATH;
    const struct destination *to = route_inwards(host, network->vni, &packet);
    return to && to->kind != MESH_HOST ? deliver(skb, slot, to, &packet) : ORDINARY_PATH;
}

// Probing

// Follows the Ethernet header of the frame on which the loader runs `probe`. The rest is zero.
struct probe_request {
    struct address vtep;
    struct vxlan vxlan; // these two are the start of the UDP payload
    struct ethernet ethernet;
    __u16 padding;
};

// Sends a datagram the way traffic is sent, even if the peer is not enabled yet.
SEC("classifier")
int probe(struct __sk_buff *skb)
{
    struct probe_request request, zeros = {};
    const struct settings *host = active_settings();
    if (!host || bpf_skb_load_bytes(skb, ETH_HLEN, &request, sizeof(request)))
        return TC_ACT_SHOT;
    if (bpf_skb_store_bytes(skb, ETH_HLEN, &zeros, sizeof(zeros), 0))
        return TC_ACT_SHOT;

    const struct peer *peer = bpf_map_lookup_elem(&peers, &request.vtep);
    if (!peer || has_expired(peer->probe_path.expires))
        return TC_ACT_SHOT;

    struct packet packet = {.ethernet = request.ethernet, .has_checksum = true};
    struct envelope envelope = {
        .host = host,
        .vtep = &request.vtep,
        .path = &peer->probe_path,
        .vxlan = request.vxlan,
        .frame_sum = sum_of(&request.ethernet, ETH_HLEN),
    };
    bpf_set_hash(skb, bpf_get_prandom_u32());
    if (encapsulate(skb, &envelope, &packet) != DONE)
        return TC_ACT_SHOT;

    skb->tc_index = NOTE_SENT;
    bpf_clone_redirect(skb, peer->probe_path.link, 0);
    return TC_ACT_OK;
}

// None of the helpers above is reserved for GPL programs.
char SEC("license") LICENSE[] = "MIT OR Apache-2.0";
