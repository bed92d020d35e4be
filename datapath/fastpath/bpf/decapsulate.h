// Receiving VXLAN packets past the host's IP stack and the VXLAN device.
#pragma once

#include "maps.h"
#include "policy.h"
#include "sockets.h"
#include "stations.h"
#include "wire.h"

// Flags of bpf_skb_adjust_room that Debian 12's headers lack.
#define DECAP_L3_IPV4 (1ULL << 7)
#define DECAP_L3_IPV6 (1ULL << 8)
#define DECAP_L4_UDP (1ULL << 10)

// is_vxlan reports whether a UDP datagram of the given length is complete, plain VXLAN.
INLINE bool is_vxlan(struct vxlan *v, __u32 length)
{
	return v->flags == VXLAN_FLAGS && !(v->vni & bpf_htonl(0xff)) && bpf_ntohs(v->udp.len) == length;
}

// is_udp4 and is_udp6 report whether a packet of the given length is a whole UDP datagram.
INLINE bool is_udp4(struct iphdr *ip, __u32 length)
{
	return ip->protocol == IPPROTO_UDP && ip->version == 4 && ip->ihl == 5 &&
		!(ip->frag_off & FRAGMENT) && bpf_ntohs(ip->tot_len) == length && !checksum(ip);
}

INLINE bool is_udp6(struct tunnel6 *t, __u32 length)
{
	return t->protocol == IPPROTO_UDP && bpf_ntohl(t->class_and_label) >> 28 == 6 &&
		bpf_ntohs(t->length) + sizeof(struct ipv6hdr) == length && t->vxlan.udp.check;
}

INLINE struct address mapped(__be32 ip)
{
	return (struct address){{0, 0, bpf_htonl(0xffff), ip}};
}

// admitted finds the local port or the router for a VXLAN packet, if the VTEP allowlist, the VXLAN
// device and the policy would accept it. The inner packet starts after the given bytes.
INLINE bool admitted(
	struct __sk_buff *skb, __u32 headers, struct address from, struct address local,
	struct vxlan *v, struct destination *to)
{
	struct sender sender = {bpf_ntohl(v->vni) >> 8, from};
	if (!bpf_map_lookup_elem(&senders, &sender) || !find_receiver(sender.vni, &v->inner, to))
		return false;
	__be32 *is = local.words, *own = to->local.words;
	if (!to->uplink || is[0] != own[0] || is[1] != own[1] || is[2] != own[2] || is[3] != own[3] ||
		to->udp_port != v->udp.dest || !fits(skb, headers, to))
		return false;
	// The router's frames still pass the bridge and the policy. It forwards them, so a merged one
	// must be segmented again, which needs the offsets that only the VXLAN device resets.
	if (to->flags & ROUTER)
		return !skb->gso_size;
	if (!(to->flags & LOCAL) || !allowed(skb, headers - ETH_HLEN, to))
		return false;
	return !(keeps_tunnel_marks && skb->gso_size) || ends_in_socket(skb, headers - ETH_HLEN, to);
}

// decapsulate removes the VXLAN headers, or leaves the packet unchanged. The outer UDP checksum is not
// verified, as RFC 7348 allows.
INLINE bool decapsulate(struct __sk_buff *skb, struct vxlan *v, int size)
{
	__u64 how = BPF_F_ADJ_ROOM_NO_CSUM_RESET;
	how |= v->inner.type == IPV4 ? DECAP_L3_IPV4 : DECAP_L3_IPV6;
	if (skb->gso_size)
		how |= BPF_F_ADJ_ROOM_FIXED_GSO | (keeps_tunnel_marks ? 0 : DECAP_L4_UDP);
	if (bpf_skb_adjust_room(skb, -size, BPF_ADJ_ROOM_MAC, how))
		return false;
	bpf_csum_level(skb, BPF_CSUM_LEVEL_DEC); // what the card has verified first was the outer one
	return true;
}

// to_network restores the Ethernet header of a decapsulated frame, and sends it across the uplink.
INLINE int to_network(struct __sk_buff *skb, struct vxlan *v, struct destination *to)
{
	bpf_skb_store_bytes(skb, 0, &v->inner, ETH_HLEN, BPF_F_INVALIDATE_HASH);
	if (keeps_tunnel_marks && (to->flags & (LOCAL | ENCRYPTED)) == LOCAL)
		forget_reopened(skb, to->station.vni);

	struct traffic *counted = bpf_map_lookup_elem(&traffic, &to->station.vni);
	if (counted) {
		count(&counted->decapsulated, skb, 0);
		if (to->flags & LOCAL)
			count(&counted->delivered, skb, 0);
	}
	skb->mark = to->flags & LOCAL ? FOR_PORT : FOR_ROUTER;
	skb->cb[0] = to->link;
	return bpf_redirect_peer(to->uplink, 0);
}

INLINE __u64 *last_passed(struct vxlan *v)
{
	__u32 flow = bpf_ntohs(v->udp.source) % FLOWS;
	return bpf_map_lookup_elem(&passed, &flow);
}

// pass_in_order passes a packet to the VXLAN device, and makes the next ones of its flow follow it.
INLINE int pass_in_order(__u64 *passed_at)
{
	*passed_at = bpf_ktime_get_coarse_ns();
	return PASS;
}

// would_overtake reports whether a frame that was passed to the VXLAN device may still be in its
// queue. The coarse clock has a resolution of 10 ms or better.
INLINE bool would_overtake(__u64 *passed_at)
{
	return bpf_ktime_get_coarse_ns() - *passed_at <= 10 * 1000 * 1000;
}
