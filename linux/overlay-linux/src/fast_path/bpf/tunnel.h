// Adds, parses and removes the outer headers, as a VXLAN device would (RFC 7348).
//
// Packets are only written through helpers. If a program wrote to one directly, the kernel would
// copy the headers of every cloned packet before running it, including those that we ignore.
#pragma once

#include "packet.h"

#define VXLAN_HAS_VNI bpf_htonl(0x08000000)

// Flags of bpf_skb_adjust_room that Linux 6.1 lacks.
#define DECAP_L3_IPV4 (1 << 7)
#define DECAP_L3_IPV6 (1 << 8)
#define DECAP_L4_UDP (1 << 10)

struct vxlan {
    __be32 flags, vni;
};

struct datagram {
    struct udphdr udp;
    struct vxlan vxlan;
};

struct tunnel {
    struct packet outer;
    struct datagram header;
};

enum outcome {
    DONE,
    UNTOUCHED,
    BROKEN, // half rewritten, for lack of memory
};

// The number of bytes in front of the inner frame.
INLINE __u32 overhead_of(__u16 version)
{
    return ETH_HLEN + ip_header_len(version) + sizeof(struct datagram);
}

// Returns the settings if this is a datagram to the VXLAN port. All of the host's other traffic
// ends here, so it reads as little as possible.
INLINE const struct settings *match_port(struct __sk_buff *skb)
{
    void *ip = start_of(skb) + ETH_HLEN;
    if (ip + sizeof(struct ipv6hdr) + sizeof(struct udphdr) > end_of(skb))
        return NULL;

    struct iphdr *ipv4 = ip;
    struct ipv6hdr *ipv6 = ip;
    __be16 port;
    if (skb->protocol == bpf_htons(ETH_P_IP) && ipv4->protocol == IPPROTO_UDP)
        port = ((struct udphdr *)(ipv4 + 1))->dest;
    else if (skb->protocol == bpf_htons(ETH_P_IPV6) && ipv6->nexthdr == IPPROTO_UDP)
        port = ((struct udphdr *)(ipv6 + 1))->dest;
    else
        return NULL;

    const struct settings *host = active_settings();
    return host && host->port == port ? host : NULL;
}

// Parses the outer headers of a packet that has passed `match_port`.
INLINE bool parse_tunnel(struct __sk_buff *skb, const struct settings *host, struct tunnel *tunnel)
{
    void *end = end_of(skb);
    struct datagram *header = parse_ip(start_of(skb), end, skb->len, &tunnel->outer);
    if (!header || (void *)(header + 1) > end || skb->vlan_present)
        return false;

    tunnel->header = *header;
    return tunnel->outer.version == host->version &&
           bpf_ntohs(header->udp.len) == tunnel->outer.payload_len;
}

INLINE __u16 udp_checksum(const struct address *source, const struct address *destination,
                          const struct datagram *header, __u32 frame_sum)
{
    __u32 pseudo = sum_of_addresses(source, destination) + bpf_htons(IPPROTO_UDP) + header->udp.len;
    return checksum_of(pseudo + sum_of(header, sizeof(*header)) + frame_sum);
}

// Whether the outer checksums are right, given that the receiver will verify the inner one.
INLINE bool is_intact(struct __sk_buff *skb, const struct tunnel *tunnel, const struct packet *inner)
{
    const struct packet *outer = &tunnel->outer;
    if (outer->version == 4) {
        __u32 addresses = sum_of(&outer->source, 4) + sum_of(&outer->destination, 4);
        if (checksum_of(sum_of(&outer->ip, sizeof(outer->ip)) + addresses))
            return false;
    }
    if (!tunnel->header.udp.check)
        return outer->version == 4;

    // GRO has verified each segment that it merged.
    if (skb->gso_size)
        return true;
    return inner->has_checksum && !udp_checksum(&outer->source, &outer->destination,
                                                &tunnel->header, sum_of_frame(inner));
}

// The same port as a VXLAN device picks, so that a flow keeps its ECMP path and its order.
INLINE __be16 source_port(const struct settings *host, __u32 hash)
{
    hash ^= hash << 16;
    return bpf_htons(host->first_source_port + ((__u64)hash * host->source_ports >> 32));
}

// What `encapsulate` needs to know, apart from the frame.
struct envelope {
    const struct settings *host;
    const struct address *vtep;
    const struct path *path;
    struct vxlan vxlan;
    __u32 sequence;  // varies the IPv4 identification
    __u32 frame_sum; // for IPv6 tunnels only
};

// Everything up to the inner IP header. The padding aligns the outer one.
#define HEADERS(ip_header)        \
    struct {                      \
        __u16 padding;            \
        struct ethernet outer;    \
        struct ip_header ip;      \
        struct datagram datagram; \
        struct ethernet inner;    \
    }

INLINE enum outcome prepend(struct __sk_buff *skb, __u16 version, const struct ethernet *headers)
{
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L4_UDP |
                  BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN) |
                  (version == 4 ? BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 : BPF_F_ADJ_ROOM_ENCAP_L3_IPV6);
    __u32 len = overhead_of(version);

    if (skb->len + len > 0xffff || bpf_skb_adjust_room(skb, len, BPF_ADJ_ROOM_MAC, flags))
        return UNTOUCHED;
    return bpf_skb_store_bytes(skb, 0, headers, len + ETH_HLEN, 0) ? BROKEN : DONE;
}

INLINE enum outcome encapsulate(struct __sk_buff *skb, const struct envelope *envelope,
                                const struct packet *packet)
{
    const struct settings *host = envelope->host;
    const struct path *path = envelope->path;
    __u32 hash = skb->hash ?: bpf_get_hash_recalc(skb);
    __u16 len = skb->len + sizeof(struct datagram);
    struct datagram datagram = {
        .udp = {.source = source_port(host, hash), .dest = host->port, .len = bpf_htons(len)},
        .vxlan = envelope->vxlan,
    };

    // RFC 3168, section 9.1.1.
    __u8 ecn = packet->traffic_class & ECN_MASK;
    if (ecn == ECN_CE)
        ecn = ECN_ECT0;

    if (host->version == 4) {
        HEADERS(iphdr) headers = {
            .outer = {path->to, path->from, bpf_htons(ETH_P_IP)},
            .ip = {.version = 4, .ihl = 5, .tos = ecn, .ttl = path->ttl, .protocol = IPPROTO_UDP},
            .datagram = datagram,
            .inner = packet->ethernet,
        };
        headers.ip.tot_len = bpf_htons(len + sizeof(struct iphdr));
        headers.ip.id = bpf_htons(hash + envelope->sequence);
        headers.ip.saddr = host->vtep.words[0];
        headers.ip.daddr = envelope->vtep->words[0];
        headers.ip.check = checksum_of(sum_of(&headers.ip, sizeof(headers.ip)));
        return prepend(skb, 4, &headers.outer);
    }

    // IPv6 requires a UDP checksum, and a program cannot ask segmentation to compute one.
    if (skb->gso_size || !packet->has_checksum)
        return UNTOUCHED;
    datagram.udp.check =
        udp_checksum(&host->vtep, envelope->vtep, &datagram, envelope->frame_sum) ?: 0xffff;

    HEADERS(ipv6hdr) headers = {
        .outer = {path->to, path->from, bpf_htons(ETH_P_IPV6)},
        .ip = {.version = 6, .flow_lbl = {ecn << 4}, .hop_limit = path->ttl, .nexthdr = IPPROTO_UDP},
        .datagram = datagram,
        .inner = packet->ethernet,
    };
    headers.ip.payload_len = bpf_htons(len);
    *(struct address *)&headers.ip.saddr = host->vtep;
    *(struct address *)&headers.ip.daddr = *envelope->vtep;
    return prepend(skb, 6, &headers.outer);
}

// Removes everything between the outer Ethernet header and the inner IP header.
INLINE enum outcome decapsulate(struct __sk_buff *skb, __u16 outer_version,
                                const struct packet *inner, bool is_passed_on)
{
    // GRO has verified the inner checksums of a merged packet, which may have no valid one of its own.
    // Of a single packet, the card may have verified only the outer checksum.
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | (skb->gso_size ? BPF_F_ADJ_ROOM_NO_CSUM_RESET : 0);
    __u64 recent = DECAP_L4_UDP | (inner->version == 4 ? DECAP_L3_IPV4 : DECAP_L3_IPV6);
    if (!bpf_skb_adjust_room(skb, -overhead_of(outer_version), BPF_ADJ_ROOM_MAC, flags | recent))
        return DONE;

    // Older kernels leave a merged packet marked as a tunnel's. A socket does not mind, but a
    // network card that has to segment it again might.
    if (skb->gso_size && is_passed_on)
        return UNTOUCHED;

    // They also keep the outer protocol. Changing it resizes the outer IP header to match.
    if (inner->version != outer_version && bpf_skb_change_proto(skb, inner->ethernet.type, 0))
        return UNTOUCHED;
    if (bpf_skb_adjust_room(skb, -overhead_of(inner->version), BPF_ADJ_ROOM_MAC, flags))
        return BROKEN;
    return DONE;
}
