// What the daemon tells the programs, and what they count. entries.go has the same types.
// Addresses and ports are in the network's byte order, all else in the host's.

// An address from which the workload behind a port may send. One of IPv4 is mapped into IPv6.
struct source {
	__u32 vni, port;
	__u16 mac[3], is6;
	__u32 ip[4];
} __attribute__((aligned(8)));

// The key of a source, short since each byte takes time to hash. Of two addresses of one port that
// fold to the same, one takes the bridge.
struct folded_source {
	__u32 vni, port;
	__u32 ip; // the XOR of its words
};

struct station {
	__u32 vni;
	__u16 mac[3], zero;
};

enum { LOCAL = 1, ISOLATED = 2 };

// How frames get to a station: an entry of the FDB.
struct destination {
	struct station station; // its key once more: see find
	__u32 link;             // the station's port if it is LOCAL, else the VXLAN device
	__u16 flags;
	__u16 mtu;

	// The second stage, where uplink is not 0. That is the end by which frames cross into the
	// other namespace: the host's for a LOCAL station, else the network's.
	__u32 uplink;
	__be32 local;
	__be16 udp_port;
	__u16 path_mtu; // from here on of a station on another node
	__u32 underlay;
	__be32 vtep, next_hop;
};

// A member of the allow-set.
struct sender {
	__u32 vni;
	__be32 vtep;
};

// What the counters of a network's links do not see.
struct count {
	__u64 packets, bytes;
};

struct traffic {
	struct count delivered, encapsulated, decapsulated;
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

// Until when the other maps hold, in ns of CLOCK_MONOTONIC. All versions have it in this form, so
// that each can put the others out of service.
MAP(expiry, ARRAY, 0, 1, __u32, __u64);

// When a frame was last left to the VXLAN device, by a hash of its flow: see would_overtake.
#define FLOWS 256
MAP(passed, PERCPU_ARRAY, 0, FLOWS, __u32, __u64);
