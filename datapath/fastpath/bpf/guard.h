// The source guard, for the frames whose source is all that it checks.
#pragma once

#include "maps.h"
#include "wire.h"

// ordinary4 and ordinary6 extract a packet's source, and report whether the source guard would check
// nothing else. Neighbour discovery, DHCP, fragments and IP options are not ordinary.
INLINE bool ordinary4(
	struct iphdr *ip, void *end, __u32 length, struct source *from, __u8 *ecn, __u32 *total)
{
	struct udphdr *udp = (void *)(ip + 1);
	if ((void *)(udp + 1) > end || ip->version != 4 || ip->ihl != 5 || ip->frag_off & FRAGMENT)
		return false;
	from->ip[2] = bpf_htonl(0xffff);
	from->ip[3] = ip->saddr;
	*ecn = ip->tos & ECN_CE;
	if (bpf_ntohs(ip->tot_len) == length)
		*total = packet_sum(sum(ip, 12), ip->protocol, length - sizeof(*ip), udp);
	return ip->protocol != IPPROTO_UDP || udp->dest != bpf_htons(DHCP_CLIENT);
}

INLINE bool ordinary6(
	struct ipv6hdr *ip, void *end, __u32 length, struct source *from, __u8 *ecn, __u32 *total)
{
	struct udphdr *udp = (void *)(ip + 1);
	if ((void *)(udp + 1) > end || ip->version != 6 ||
		bpf_ntohs(ip->payload_len) + sizeof(*ip) > length)
		return false;
	from->is6 = true;
	__builtin_memcpy(from->ip, &ip->saddr, sizeof(from->ip));
	*ecn = ip->flow_lbl[0] >> 4 & ECN_CE;
	if (bpf_ntohs(ip->payload_len) + sizeof(*ip) == length)
		*total = packet_sum(sum(ip, 8), ip->nexthdr, length - sizeof(*ip), udp);
	__u8 type = *(__u8 *)udp;
	return ip->nexthdr == IPPROTO_TCP ||
		(ip->nexthdr == IPPROTO_UDP && udp->dest != bpf_htons(DHCP6_CLIENT)) ||
		(ip->nexthdr == IPPROTO_ICMPV6 && (type == ECHO_REQUEST6 || type == ECHO_REPLY6));
}

// A frame that may need encapsulation.
struct frame {
	struct ethernet eth;
	__u8 ecn;
	__u32 sum; // see packet_sum
};

INLINE bool ordinary(struct __sk_buff *skb, __u32 vni, struct frame *f, struct source *from)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	void *ip = data + ETH_HLEN;
	if (ip > end || skb->vlan_present)
		return false;
	*f = (struct frame){*(struct ethernet *)data};
	*from = (struct source){vni, skb->ifindex, {f->eth.from[0], f->eth.from[1], f->eth.from[2]}};
	__u32 length = skb->len - ETH_HLEN;
	return (f->eth.type == IPV4 && ordinary4(ip, end, length, from, &f->ecn, &f->sum)) ||
		(f->eth.type == IPV6 && ordinary6(ip, end, length, from, &f->ecn, &f->sum));
}

INLINE bool may_send(struct source *from)
{
	__u32 *ip = from->ip;
	struct folded_source key = {from->vni, from->port, ip[0] ^ ip[1] ^ ip[2] ^ ip[3]};
	__u64 *is = (void *)from, *may = bpf_map_lookup_elem(&sources, &key);
	return may && is[0] == may[0] && is[1] == may[1] && is[2] == may[2] && is[3] == may[3];
}
