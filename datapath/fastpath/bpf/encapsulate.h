// Sending frames to other nodes, through the VXLAN device or past it.
#pragma once

#include "guard.h"
#include "maps.h"
#include "stations.h"
#include "wire.h"

// The source ports of a VXLAN device: the default local port range of a new namespace.
enum { FIRST_PORT = 32768, PORTS = 28231 };

// port_number returns the offset in that range for the frame's flow.
INLINE __u32 port_number(struct __sk_buff *skb)
{
	return (__u64)bpf_get_hash_recalc(skb) * PORTS >> 32;
}

// set_flow_hash sets the hash from which the VXLAN device derives that port, too. Both stages set it,
// so that qdiscs, routers and NICs keep a flow in order whichever stage its frames take. Kernels
// scale the hash to PORTS or to one more (udp_flow_src_port); with the least hash of a port both
// come to the same.
INLINE void set_flow_hash(struct __sk_buff *skb, __u32 port)
{
	__u32 least = ((__u64)port << 32) / PORTS + 1;
	bpf_set_hash(skb, least ^ least << 16); // which the kernel undoes
}

INLINE int to_vxlan(struct __sk_buff *skb, __u32 device)
{
	set_flow_hash(skb, port_number(skb));
	return bpf_redirect(device, 0);
}

// is_bulk_tcp reports whether the frame is a GSO packet that is charged to a TCP socket.
INLINE bool is_bulk_tcp(struct __sk_buff *skb)
{
	struct bpf_sock *sk = skb->sk;
	return skb->gso_size && sk && bpf_tcp_sock(sk);
}

// to_vxlan_uncharged releases the frame from its socket, as IP forwarding does, by sending a clone.
// TCP small queues would otherwise wake WireGuard's workers for a few segments at a time.
INLINE int to_vxlan_uncharged(struct __sk_buff *skb, __u32 device)
{
	set_flow_hash(skb, port_number(skb));
	if (bpf_clone_redirect(skb, device, 0) < 0) // nothing was sent
		return bpf_redirect(device, 0);
	return TC_ACT_SHOT; // tcx does not know TC_ACT_STOLEN, and would pass the frame to the bridge
}

INLINE bool prepend(struct __sk_buff *skb, void *headers, __u32 size, __u64 family)
{
	__u64 how = family | BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH |
		BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	if (bpf_skb_adjust_room(skb, size, BPF_ADJ_ROOM_MAC, how))
		return false;
	bpf_skb_store_bytes(skb, ETH_HLEN, headers, size, BPF_F_RECOMPUTE_CSUM); // into that room
	return true;
}

INLINE bool prepend4(
	struct __sk_buff *skb, struct destination *to, struct vxlan *v, __u8 ecn, __u32 inner_sum)
{
	struct tunnel t = {
		.ip = {
			.version = 4, .ihl = 5, .ttl = 64, .protocol = IPPROTO_UDP, .tos = ecn,
			.tot_len = bpf_htons(skb->len - ETH_HLEN + OVERHEAD), .id = bpf_get_prandom_u32(),
			.saddr = to->local.words[3], .daddr = to->vtep.words[3],
		},
		.vxlan = *v,
	};
	t.ip.check = checksum(&t.ip);
	// The VXLAN device sends a checksum, and the receiver's GRO treats packets without one as
	// another flow, which may overtake this one.
	if (inner_sum)
		t.vxlan.udp.check = udp_checksum(v, sum(&t.ip.saddr, 8), inner_sum);
	return prepend(skb, &t, OVERHEAD, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4);
}

INLINE bool prepend6(
	struct __sk_buff *skb, struct destination *to, struct vxlan *v, __u8 ecn, __u32 inner_sum)
{
	if (!inner_sum) // IPv6 requires the checksum
		return false;
	struct tunnel6 t = {
		.class_and_label = bpf_htonl(6 << 28 | ecn << 20), .length = v->udp.len,
		.protocol = IPPROTO_UDP, .hop_limit = 64, .from = to->local, .to = to->vtep, .vxlan = *v,
	};
	t.vxlan.udp.check = udp_checksum(v, sum(&t.from, 32), inner_sum);
	return prepend(skb, &t, OVERHEAD6, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6);
}

INLINE __u32 overhead(struct destination *to)
{
	return to->flags & ENCRYPTED ? OVERHEAD6 : OVERHEAD;
}

// encapsulate adds the VXLAN headers, or returns false and leaves the frame unchanged.
INLINE bool encapsulate(
	struct __sk_buff *skb, struct destination *to, struct ethernet *inner, __u8 ecn,
	__u32 inner_sum)
{
	__u32 length = skb->len - ETH_HLEN;
	if (skb->gso_size || length + overhead(to) > to->path_mtu)
		return false;
	__u32 port = port_number(skb);
	struct vxlan v = {
		.udp = {bpf_htons(FIRST_PORT + port), to->udp_port, bpf_htons(length + VXLAN_SIZE)},
		.flags = VXLAN_FLAGS, .vni = bpf_htonl(to->station.vni << 8), .inner = *inner,
	};
	if (ecn == ECN_CE) // RFC 3168, section 9.1.1
		ecn = ECN_ECT0;
	bool done = to->flags & ENCRYPTED ? prepend6(skb, to, &v, ecn, inner_sum) :
		prepend4(skb, to, &v, ecn, inner_sum);
	if (done)
		set_flow_hash(skb, port);
	return done;
}

// to_node sends a frame to a station on another node.
INLINE int to_node(struct __sk_buff *skb, struct destination *to, struct frame *f)
{
	if (to->flags & KERNEL_WIREGUARD && is_bulk_tcp(skb))
		return to_vxlan_uncharged(skb, to->link);
	if (!to->uplink || !encapsulate(skb, to, &f->eth, f->ecn, f->sum))
		return to_vxlan(skb, to->link);
	struct traffic *t = bpf_map_lookup_elem(&traffic, &to->station.vni);
	if (t)
		count(&t->encapsulated, skb, overhead(to));
	skb->mark = to->flags & ENCRYPTED ? FOR_WIREGUARD : FOR_UNDERLAY;
	skb->cb[0] = to->underlay;
	skb->cb[1] = to->next_hop;
	return bpf_redirect_peer(to->uplink, 0);
}
