// Identifying the TCP or UDP flow of a frame.
#pragma once

#include "maps.h"
#include "wire.h"

enum { SOURCE = 0, DEST = 4 }; // where the addresses start in flow.ips

struct transport {
	__be16 from, to;
	__u8 skipped[9], tcp_flags;
};

// flow_of extracts the flow of the frame at an offset. It returns false unless the frame is
// unfragmented TCP or UDP, without IP options or extension headers. handshake gets the flags SYN and ACK.
INLINE bool flow_of(struct __sk_buff *skb, __u32 at, __u32 vni, struct flow *f, __u8 *handshake)
{
	struct {
		__u16 padding;
		struct ethernet eth;
		union {
			struct {
				struct iphdr ip;
				struct transport after4;
			};
			struct {
				struct ipv6hdr ip6;
				struct transport after6;
			};
		};
	} h = {};
	const __u64 least = ETH_HLEN + sizeof(h.ip) + sizeof(struct udphdr);
	const __u64 most = ETH_HLEN + sizeof(h.ip6) + sizeof(h.after6);
	__u64 length = skb->len - at;
	asm volatile("" : "+r"(length)); // so that the verifier sees the bounds on this register
	if (length > most)
		length = most;
	asm volatile("" : "+r"(length));
	if (length < least || bpf_skb_load_bytes(skb, at, &h.eth, length))
		return false;
	struct transport t;
	__u8 protocol;
	if (h.eth.type == IPV4 && h.ip.ihl == 5 && !(h.ip.frag_off & FRAGMENT)) {
		protocol = h.ip.protocol, t = h.after4;
		f->vni_protocol = vni << 8 | protocol;
		f->ips[SOURCE] = h.ip.saddr, f->ips[DEST] = h.ip.daddr;
	} else if (h.eth.type == IPV6) {
		protocol = h.ip6.nexthdr, t = h.after6;
		f->vni_protocol = vni << 8 | 0x80 | protocol;
		__builtin_memcpy(f->ips, &h.ip6.saddr, sizeof(f->ips));
	} else {
		return false;
	}
	__builtin_memcpy(f->macs, &h.eth, sizeof(f->macs));
	f->from = t.from, f->to = t.to;
	*handshake = t.tcp_flags & (SYN | ACK);
	return (protocol == IPPROTO_TCP || protocol == IPPROTO_UDP) && t.from && t.to;
}

INLINE struct flow reversed(struct flow *f)
{
	__u16 *m = f->macs;
	__u32 *ip = f->ips;
	return (struct flow){
		f->vni_protocol, {m[3], m[4], m[5], m[0], m[1], m[2]}, f->to, f->from,
		{ip[4], ip[5], ip[6], ip[7], ip[0], ip[1], ip[2], ip[3]},
	};
}

INLINE bool is_tcp(struct flow *f)
{
	return (f->vni_protocol & 0x7f) == IPPROTO_TCP;
}
