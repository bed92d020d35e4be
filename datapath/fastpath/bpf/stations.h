// Finding the station that a frame is for, and delivering to a local one.
#pragma once

#include <linux/if_packet.h>
#include <linux/pkt_cls.h>

#include "maps.h"
#include "wire.h"

#define PASS TC_ACT_UNSPEC // also TCX_NEXT

// Marks of frames that cross an uplink, with a link in cb[0] and a next hop in cb[1]. They cannot
// be spoofed, because a veth clears the mark of any packet that is transmitted through it.
enum { FOR_PORT = 0x68640001, FOR_UNDERLAY = 0x68640002, FOR_WIREGUARD = 0x68640003 };
enum { FOR_ROUTER = 0x68640005 };

// find copies the destination of a MAC. It returns false if there is none or the maps have expired.
INLINE bool find(__u32 vni, const __u16 *mac, struct destination *to)
{
	__u32 first = 0;
	__u64 *until = bpf_map_lookup_elem(&expiry, &first);
	if (!until || *until < bpf_ktime_get_coarse_ns())
		return false;
	struct station key = {vni, {mac[0], mac[1], mac[2]}};
	struct destination *found = bpf_map_lookup_elem(&destinations, &key);
	if (!found)
		return false;
	*to = *found;
	// A hash map reuses deleted elements immediately, even during this read, so recheck the key.
	barrier();
	struct station *s = &found->station;
	return s->vni == vni && s->mac[0] == mac[0] && s->mac[1] == mac[1] && s->mac[2] == mac[2];
}

// find_receiver finds the station to which the bridge would pass a frame from another node.
INLINE bool find_receiver(__u32 vni, struct ethernet *eth, struct destination *to)
{
	bool unicast = !(*(__u8 *)eth->from & 1) && eth->from[0] | eth->from[1] | eth->from[2];
	return unicast && (eth->type == IPV4 || eth->type == IPV6) && find(vni, eth->to, to);
}

INLINE void count(struct count *c, struct __sk_buff *skb, __u32 headers)
{
	c->packets++;
	c->bytes += skb->len - headers;
}

// fits reports whether the frame, without the given bytes before its IP header, fits the MTU.
INLINE bool fits(struct __sk_buff *skb, __u32 headers, struct destination *to)
{
	return skb->gso_size || skb->len - headers <= to->mtu;
}

// to_peer delivers a frame to the other end of a veth: a workload, or the host.
INLINE int to_peer(struct __sk_buff *skb, __u32 link)
{
	bpf_skb_change_type(skb, PACKET_HOST); // it came in for another MAC than the link's
	return bpf_redirect_peer(link, 0);
}

INLINE int deliver(struct __sk_buff *skb, struct destination *to)
{
	struct traffic *t = bpf_map_lookup_elem(&traffic, &to->station.vni);
	if (t)
		count(&t->delivered, skb, 0);
	return to_peer(skb, to->link);
}
