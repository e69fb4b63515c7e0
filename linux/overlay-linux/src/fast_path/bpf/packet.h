// Parses frames. Only plain, well-formed packets are recognised, so that nftables and the kernel
// keep deciding about everything unusual.
#pragma once

#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/tcp.h>
#include <linux/udp.h>

#include "maps.h"

#define IPV4_WITHOUT_OPTIONS 0x45
#define IPV4_FRAGMENT 0x3fff // the offset, and "more fragments"
#define ICMPV6_ECHO_REQUEST 128
#define ICMPV6_ECHO_REPLY 129

#define ECN_MASK 3
#define ECN_ECT0 2
#define ECN_CE 3

struct ethernet {
    struct mac to, from;
    __be16 type;
};

// A copy of a frame's headers, which stays valid when a helper moves the packet.
struct packet {
    struct address source, destination;
    union { // the IP header up to its addresses, padded with zeros
        __u8 bytes[12];
        __be16 words[6];
    } ip;
    struct ethernet ethernet;
    __u16 version;
    __u32 protocol;
    __u32 traffic_class;
    __u32 payload_len;
    __u32 segment_len; // with the IP header, and after any segmentation
    __u32 has_checksum;
};

INLINE void *start_of(const struct __sk_buff *skb)
{
    return (void *)(long)skb->data;
}

INLINE void *end_of(const struct __sk_buff *skb)
{
    return (void *)(long)skb->data_end;
}

INLINE __u32 ip_header_len(__u16 version)
{
    return version == 4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
}

// Adds up 16-bit words for an Internet checksum (RFC 1071). `len` must be a constant.
INLINE __u32 sum_of(const void *data, __u32 len)
{
    const __u16 *words = data;
    __u32 sum = 0;
#pragma unroll
    for (__u32 i = 0; i < len / 2; i++)
        sum += words[i];
    return sum;
}

INLINE __u16 checksum_of(__u32 sum)
{
    sum = (sum & 0xffff) + (sum >> 16);
    return ~(sum + (sum >> 16));
}

// Parses the Ethernet and IP headers of a frame that is exactly `len` bytes long. Returns the
// transport header, or NULL.
INLINE void *parse_ip(void *frame, void *end, __u32 len, struct packet *packet)
{
    struct ethernet *ethernet = frame;
    struct iphdr *ipv4 = frame + ETH_HLEN;
    struct ipv6hdr *ipv6 = frame + ETH_HLEN;
    if ((void *)(ipv4 + 1) > end)
        return NULL;
    packet->ethernet = *ethernet;

    if (ethernet->type == bpf_htons(ETH_P_IP)) {
        if (*(__u8 *)ipv4 != IPV4_WITHOUT_OPTIONS || ipv4->frag_off & bpf_htons(IPV4_FRAGMENT))
            return NULL;

        // The length of a BIG TCP packet does not fit into its header.
        __u32 total_len = len - ETH_HLEN > 0xffff ? 0 : len - ETH_HLEN;
        if (bpf_ntohs(ipv4->tot_len) != total_len)
            return NULL;

        __builtin_memcpy(&packet->ip, ipv4, 12);
        packet->source = (struct address){{ipv4->saddr}};
        packet->destination = (struct address){{ipv4->daddr}};
        packet->version = 4;
        packet->protocol = ipv4->protocol;
        packet->traffic_class = ipv4->tos;
        packet->payload_len = len - ETH_HLEN - sizeof(*ipv4);
        return ipv4 + 1;
    }

    if (ethernet->type != bpf_htons(ETH_P_IPV6) || (void *)(ipv6 + 1) > end || ipv6->version != 6)
        return NULL;
    if (bpf_ntohs(ipv6->payload_len) + sizeof(*ipv6) + ETH_HLEN != len)
        return NULL;

    __builtin_memset(&packet->ip, 0, 12);
    __builtin_memcpy(&packet->ip, ipv6, 8);
    packet->source = *(struct address *)&ipv6->saddr;
    packet->destination = *(struct address *)&ipv6->daddr;
    packet->version = 6;
    packet->protocol = ipv6->nexthdr;
    packet->traffic_class = ipv6->priority << 4 | ipv6->flow_lbl[0] >> 4;
    packet->payload_len = len - ETH_HLEN - sizeof(*ipv6);
    return ipv6 + 1;
}

// Parses a workload's frame, which starts at `offset` and fills the rest of the packet.
INLINE bool parse_frame(struct __sk_buff *skb, __u32 offset, struct packet *packet)
{
    void *end = end_of(skb);
    __u32 len = skb->len - offset;
    void *transport = parse_ip(start_of(skb) + offset, end, len, packet);
    if (!transport || transport + sizeof(struct udphdr) > end || skb->vlan_present)
        return false;

    packet->segment_len = len - ETH_HLEN;
    packet->has_checksum = true;

    if (packet->protocol == IPPROTO_TCP) {
        struct tcphdr *tcp = transport;
        if ((void *)(tcp + 1) > end)
            return false;
        if (skb->gso_size)
            packet->segment_len = ip_header_len(packet->version) + tcp->doff * 4 + skb->gso_size;
        return true;
    }

    // A batch of datagrams has further headers, which we would not check.
    if (skb->gso_size)
        return false;

    if (packet->protocol == IPPROTO_UDP) {
        struct udphdr *udp = transport;
        packet->has_checksum = udp->check;
        return bpf_ntohs(udp->len) == packet->payload_len;
    }
    if (packet->version == 4)
        return packet->protocol == IPPROTO_ICMP;

    // The source guard inspects neighbour discovery, which extension headers could also hide.
    __u8 type = *(__u8 *)transport;
    return packet->protocol == IPPROTO_ICMPV6 &&
           (type == ICMPV6_ECHO_REQUEST || type == ICMPV6_ECHO_REPLY);
}

INLINE __u32 sum_of_addresses(const struct address *source, const struct address *destination)
{
    return sum_of(source, sizeof(*source)) + sum_of(destination, sizeof(*destination));
}

// The sum of a whole frame, provided that its transport checksum is right or will be filled in.
// The payload need not be read, because it then cancels out against the pseudo-header.
INLINE __u32 sum_of_frame(const struct packet *packet)
{
    __u32 sum = sum_of(&packet->ethernet, ETH_HLEN) + sum_of(&packet->ip, sizeof(packet->ip));

    // ICMP for IPv4 has no pseudo-header.
    if (packet->protocol == IPPROTO_ICMP)
        return sum + sum_of_addresses(&packet->source, &packet->destination);
    return sum + checksum_of(bpf_htons(packet->protocol) + bpf_htons(packet->payload_len));
}

INLINE __u8 ttl_of(const struct packet *packet)
{
    // Read both, because the verifier rejects the computed offset that clang would make of this.
    const volatile __u8 *bytes = packet->ip.bytes;
    __u8 ttl = bytes[offsetof(struct iphdr, ttl)];
    __u8 hop_limit = bytes[offsetof(struct ipv6hdr, hop_limit)];
    return packet->version == 4 ? ttl : hop_limit;
}

// Takes one hop through the routing mesh, in the copy of the headers. Returns false for expiring
// packets and for ICMP, about which the rules have more to say.
INLINE bool take_mesh_hop(struct packet *packet)
{
    if ((packet->protocol != IPPROTO_TCP && packet->protocol != IPPROTO_UDP) || ttl_of(packet) <= 1)
        return false;

    if (packet->version == 6) {
        packet->ip.bytes[offsetof(struct ipv6hdr, hop_limit)]--;
        return true;
    }

    // Update the checksum incrementally (RFC 1141), so that a wrong one stays wrong.
    packet->ip.bytes[offsetof(struct iphdr, ttl)]--;
    __be16 *check = &packet->ip.words[offsetof(struct iphdr, check) / 2];
    __u32 sum = *check + bpf_htons(0x0100);
    *check = sum + (sum >= 0xffff);
    return true;
}

// Writes the copy of the IP header back into the packet, at `offset`.
INLINE bool store_ip(struct __sk_buff *skb, __u32 offset, const struct packet *packet)
{
    __u32 len = packet->version == 4 ? 12 : 8;
    return !bpf_skb_store_bytes(skb, offset, &packet->ip, len, BPF_F_RECOMPUTE_CSUM);
}
