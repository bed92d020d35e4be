// The maps shared by the daemon and the programs. entries.go mirrors these types.
// Addresses and ports are in network byte order, everything else in host byte order.
#pragma once

#include "wire.h"

// A source address that the workload on a port may use. IPv4 addresses are IPv4-mapped.
struct source {
	__u32 vni, port;
	__u16 mac[3], is6;
	__u32 ip[4];
} __attribute__((aligned(8)));

// The key of a source, kept short because hashing costs time per byte. If two addresses of a port
// fold to the same key, one of them takes the bridge.
struct folded_source {
	__u32 vni, port;
	__u32 ip; // the XOR of its words
};

struct station {
	__u32 vni;
	__u16 mac[3], zero;
};

enum { LOCAL = 1, ISOLATED = 2, ROUTER = 32 };
enum { POLICY = 4, ENCRYPTED = 8, KERNEL_WIREGUARD = 16 }; // these describe the station's network

// An FDB entry: how to reach a station.
struct destination {
	struct station station; // a copy of the key; see find
	__u32 link;             // the station's port if it is LOCAL, else the VXLAN device
	__u16 flags;
	__u16 mtu;

	// Second stage only, if uplink is not 0. uplink is the veth end through which frames enter
	// the other namespace: the underlay's end for a LOCAL station or the ROUTER, otherwise the network's.
	__u32 uplink;
	struct address local;
	__be16 udp_port;
	__u16 path_mtu; // this and the following fields are for remote stations
	__u32 underlay; // the host's interface, or a WireGuard device if ENCRYPTED
	struct address vtep;
	__be32 next_hop; // unless ENCRYPTED
};

// A member of a VTEP allowlist.
struct sender {
	__u32 vni;
	struct address vtep;
};

// Traffic that bypasses a network's link counters.
struct count {
	__u64 packets, bytes;
};

struct traffic {
	struct count delivered, encapsulated, decapsulated, to_host;
	__u64 shortened; // packets that took a shortcut
};

// One direction of a TCP or UDP flow. In a verdict for TCP the caller's port is 0, so that one entry
// serves all its connections.
struct flow {
	__u32 vni_protocol; // with the top bit of the protocol set for IPv6
	__u16 macs[6];
	__be16 from, to;
	__u32 ips[8];
};

// The key of a shortcut. If two flows fold to the same key, one of them takes the router.
struct folded_flow {
	__u32 vni_protocol;
	__be16 from, to;
	__u32 source, dest;
};

// Where a shortcut leads. The first two skip the queue and the transmit counters of their veth.
enum { TO_HOST = 1, TO_WORKLOAD, THROUGH_VETH, TO_NODE };

// What the router does to one direction of a flow. shortcuts.go mirrors it.
struct shortcut {
	struct flow is, becomes;
	__u32 entrance, exit; // links
	__u16 leads;
	__u16 has_closed; // the sender has sent a FIN

	// Packets may take it while these hold.
	__u32 size; // the largest that is known to fit
	__u64 until;
	__u32 epoch;

	// The sender's progress.
	__u32 end, ack;
	__u32 repeats; // retransmissions and probes since end has advanced
	__u64 first_seen, seen;
};

struct packet {
	struct flow flow;
	__u32 seq, end, ack;
	__u32 size; // at the IP layer; of one segment, if there are several
	__u16 ip_check, window;
	__u8 ttl;
	__u8 flags; // UDP counts as ACK
};

// The packet that a CPU is passing through the router. It carries the ticket in its tc_index.
struct question {
	struct packet packet;
	__u32 entrance, epoch, ticket;
};

#define MAP(name, kind, flags, most, K, V) \
	struct { \
		__uint(type, BPF_MAP_TYPE_##kind); \
		__uint(map_flags, flags); \
		__uint(max_entries, most); \
		__uint(key_size, sizeof(K)); \
		__uint(value_size, sizeof(V)); \
	} name SEC(".maps")

MAP(sources, HASH, BPF_F_NO_PREALLOC, 16384, struct folded_source, struct source);
MAP(destinations, HASH, BPF_F_NO_PREALLOC, 65536, struct station, struct destination);
MAP(senders, HASH, BPF_F_NO_PREALLOC, 65536, struct sender, __u8);
MAP(traffic, PERCPU_HASH, BPF_F_NO_PREALLOC, 16384, __u32, struct traffic); // by VNI

// When each verdict expires. Only heddle_remember adds entries.
MAP(verdicts, LRU_HASH, 0, 16384, struct flow, __u64);

// The port behind which a socket receives a TCP flow; see sockets.h.
MAP(sockets, LRU_HASH, 0, 16384, struct flow, __u32);

// The link to the host of each network whose conntrack table is ready for shortcuts, by VNI. It is 0
// while the network may have none.
MAP(gateways, HASH, BPF_F_NO_PREALLOC, 16384, __u32, __u32);

// heddle_shortcut. The kernel empties this map when it is unpinned, as by a version without shortcuts.
MAP(shared, PROG_ARRAY, 0, 1, __u32, __u32);

// Only the programs add shortcuts. None is evicted, because conntrack depends on them.
MAP(shortcuts, HASH, BPF_F_NO_PREALLOC, 32768, struct folded_flow, struct shortcut);
MAP(questions, PERCPU_ARRAY, 0, 1, __u32, struct question);
#define ACTIVITY_SLOTS 1024
MAP(activity, PERCPU_ARRAY, 0, ACTIVITY_SLOTS, __u32, __u32); // see is_busy

// The daemon increments this to send the next packet of every flow through the router.
MAP(epoch, ARRAY, 0, 1, __u32, __u32);

// When the other maps expire, in ns of CLOCK_MONOTONIC. This layout must never change, so that any
// version can deactivate the others.
MAP(expiry, ARRAY, 0, 1, __u32, __u64);

// When a frame was last passed to the VXLAN device, by flow hash; see would_overtake.
#define FLOWS 256
MAP(passed, PERCPU_ARRAY, 0, FLOWS, __u32, __u64);
