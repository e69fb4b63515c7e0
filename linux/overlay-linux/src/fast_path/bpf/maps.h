// The maps that the programs share with the loader. `entries.rs` encodes the same layouts, and tests
// their sizes against the bytecode.
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define INLINE static __always_inline

#define MAX_PEERS 2048

struct mac {
    __be16 words[3];
};

// An IPv4 address occupies the first word, and the others are zero.
struct address {
    __be32 words[4];
};

struct settings {
    __u32 is_active;
    struct address vtep;
    __be16 port;
    __u16 first_source_port;
    __u16 source_ports;
    __u16 version; // of the tunnels' IP headers
    __be32 mesh_vni;
    __be32 mesh_prefix[3]; // of IPv6 mesh addresses
    struct mac mesh_mac;   // this host's, in the ingress network
    __u16 padding;
    __u32 finished_link;   // whose frames have finished checksums
};

// An interface's addresses. The routing mesh switches by MAC address alone, and leaves `ip` zero.
struct key {
    __u32 scope; // in `sources` an interface index, and in `destinations` a VNI as on the wire
    struct mac mac;
    __u8 version;
    // Marks the destinations of a user-space network, whose scope is the index of its port instead.
    // No packet has a say in this field, so nothing from the uplink can match them.
    __u8 is_behind_port;
    struct address ip;
};

struct source {
    __be32 vni; // only for a network with a VXLAN device
    __u32 port; // only for one in user space: the link on which the process reads its frames
    __be32 ingress_addr; // for replies of the routing mesh
    struct mac mac;      // likewise, because their key holds the destination
    __u16 mtu;
};

enum kind {
    REMOTE,
    WORKLOAD,
    ROUTER, // a workload that passes its packets on
    MESH_WORKLOAD,
    MESH_ROUTER,
    MESH_HOST,
};

struct destination {
    __u32 kind;
    __u32 link;
    struct mac mac; // replaces the destination of a mesh request
    __u16 mtu;
    struct address vtep;
};

// How the kernel last sent a tunnel packet to a peer. The programs record this themselves.
struct path {
    __u64 expires;
    __u32 link;
    struct mac to, from;
    __u32 ttl;
    __u32 max_len; // of the inner packets that have left unfragmented during this lease
};

struct peer {
    __u32 slot; // in `arrivals` and `traffic`
    __u32 is_enabled;
    // The programs write the rest.
    struct path path;
    struct path probe_path; // others on the uplink can forge this one, so traffic never takes it
    __u32 ticket;           // the note of the packets that can renew `path`, or 0
    __u32 padding;
};

// The bytes are those of UDP payloads.
struct traffic {
    __u64 sent_packets, sent_bytes;
    __u64 received_packets, received_bytes;
};

// No peer has this slot. It counts the packets between links of this host.
#define LOCAL_SLOT 0

// This form needs no BTF, which keeps the object file small and free of paths.
struct map {
    __u32 type, key_size, value_size, max_entries, flags;
};

#define HASH(key, value, len) \
    {BPF_MAP_TYPE_HASH, sizeof(key), sizeof(value), len, BPF_F_NO_PREALLOC}
#define ARRAY(type, value, len) {BPF_MAP_TYPE_##type, sizeof(__u32), sizeof(value), len, 0}

struct map SEC("maps") settings = ARRAY(ARRAY, struct settings, 1);
struct map SEC("maps") sources = HASH(struct key, struct source, 8192);
struct map SEC("maps") destinations = HASH(struct key, struct destination, 65536);
struct map SEC("maps") peers = HASH(struct address, struct peer, MAX_PEERS);
// When the lease for receiving from each peer expires.
struct map SEC("maps") arrivals = ARRAY(ARRAY, __u64, MAX_PEERS);
struct map SEC("maps") traffic = ARRAY(PERCPU_ARRAY, struct traffic, MAX_PEERS);
// Holds one link. The kernel removes the entry when that link is deleted.
struct map SEC("maps") anchor = ARRAY(DEVMAP, __u32, 1);

INLINE void *element(struct map *array, __u32 index)
{
    return bpf_map_lookup_elem(array, &index);
}

// Returns NULL while the fast path is suspended.
INLINE const struct settings *active_settings(void)
{
    const struct settings *host = element(&settings, 0);
    return host && host->is_active ? host : NULL;
}

INLINE bool is_anchored(void)
{
    return element(&anchor, 0);
}

INLINE bool is_same_mac(const struct mac *a, const struct mac *b)
{
    return a->words[0] == b->words[0] && a->words[1] == b->words[1] && a->words[2] == b->words[2];
}

INLINE bool is_same_address(const struct address *a, const struct address *b)
{
    return a->words[0] == b->words[0] && a->words[1] == b->words[1] &&
           a->words[2] == b->words[2] && a->words[3] == b->words[3];
}
