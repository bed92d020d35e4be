// Reading and translating the TCP and UDP packets that the router forwards.
#pragma once

#include "flow.h"
#include "maps.h"
#include "wire.h"

INLINE bool is_ipv6(struct flow *f)
{
	return f->vni_protocol & 0x80;
}

INLINE __u32 transport_at(struct flow *f)
{
	return ETH_HLEN + (is_ipv6(f) ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
}

// pull_headers makes the headers readable. A NIC may have left those inside VXLAN in a page.
INLINE void pull_headers(struct __sk_buff *skb)
{
	__u32 size = ETH_HLEN + TCP_SIZE + (skb->protocol == IPV6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
	if ((void *)(long)skb->data + size > (void *)(long)skb->data_end)
		bpf_skb_pull_data(skb, size); // fails for a shorter frame
}

// parse returns false unless the frame is a whole unicast TCP or UDP packet, without IP options or
// extension headers. p must be zero.
INLINE bool parse(struct __sk_buff *skb, __u32 vni, struct packet *p)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct ethernet *eth = data;
	struct iphdr *ip = data + ETH_HLEN;
	struct ipv6hdr *ip6 = data + ETH_HLEN;
	if ((void *)(ip + 1) > end || *(__u8 *)eth->to & 1 || skb->vlan_present)
		return false;

	__u8 *transport, protocol;
	__u32 headers, length;
	if (eth->type == IPV4 && ip->version == 4 && ip->ihl == 5 && !(ip->frag_off & FRAGMENT)) {
		transport = (void *)(ip + 1), headers = sizeof(*ip), length = bpf_ntohs(ip->tot_len);
		protocol = ip->protocol, p->ttl = ip->ttl, p->ip_check = ip->check;
		p->flow.vni_protocol = vni << 8 | protocol;
		p->flow.ips[SOURCE] = ip->saddr, p->flow.ips[DEST] = ip->daddr;
	} else if (eth->type == IPV6 && (void *)(ip6 + 1) <= end && ip6->version == 6) {
		transport = (void *)(ip6 + 1), headers = sizeof(*ip6), length = bpf_ntohs(ip6->payload_len) + headers;
		protocol = ip6->nexthdr, p->ttl = ip6->hop_limit;
		p->flow.vni_protocol = vni << 8 | 0x80 | protocol;
		__builtin_memcpy(p->flow.ips, &ip6->saddr, sizeof(p->flow.ips));
	} else {
		return false;
	}

	struct udphdr *udp = (void *)transport;
	if (protocol == IPPROTO_TCP && (void *)transport + TCP_SIZE <= end) {
		headers += (transport[TCP_OFFSET_AT] >> 4) * 4;
		p->seq = bpf_ntohl(*(__be32 *)(transport + TCP_SEQ_AT));
		p->ack = bpf_ntohl(*(__be32 *)(transport + TCP_ACK_AT));
		p->flags = transport[TCP_FLAGS_AT] & (FIN | SYN | RST | ACK);
		p->window = *(__be16 *)(transport + TCP_WINDOW_AT);
	} else if (protocol == IPPROTO_UDP && (void *)(udp + 1) <= end) {
		headers += sizeof(*udp);
		p->flags = ACK;
	} else {
		return false;
	}

	__builtin_memcpy(p->flow.macs, eth, sizeof(p->flow.macs));
	p->flow.from = udp->source, p->flow.to = udp->dest;
	p->end = p->seq + length - headers + (p->flags & FIN);
	p->size = skb->gso_size ? skb->gso_size + headers : length;
	return length == skb->len - ETH_HLEN && length >= headers;
}

INLINE __u32 folded_address(__u32 *ip)
{
	return ip[0] ^ ip[1] ^ ip[2] ^ ip[3];
}

INLINE struct folded_flow folded(struct flow *f)
{
	return (struct folded_flow){
		f->vni_protocol, f->from, f->to, folded_address(f->ips + SOURCE), folded_address(f->ips + DEST),
	};
}

INLINE struct folded_flow folded_reply(struct flow *f)
{
	struct folded_flow key = folded(f);
	return (struct folded_flow){key.vni_protocol, key.to, key.from, key.dest, key.source};
}

// difference returns 0 if the words are equal. It has no branches, which the verifier would have to follow.
INLINE __u32 difference(void *a, void *b, int words)
{
	__u32 bits = 0;
#pragma unroll
	for (int i = 0; i < words; i++) {
		bits |= ((__u32 *)a)[i] ^ ((__u32 *)b)[i];
		asm volatile("" : "+r"(bits) : : "memory");
	}
	return bits;
}

INLINE bool is_same(struct flow *a, struct flow *b)
{
	return !difference(a, b, sizeof(*a) / 4);
}

INLINE bool is_reply(struct flow *a, struct flow *b)
{
	return !((a->from ^ b->to) | (a->to ^ b->from) |
		difference(a->ips + SOURCE, b->ips + DEST, 4) | difference(a->ips + DEST, b->ips + SOURCE, 4));
}

// translate rewrites a frame as routing and NAT would, or returns false and leaves it unchanged. It uses
// helpers, because a program with a direct write first makes every frame writable.
INLINE bool translate(struct __sk_buff *skb, struct packet *p, struct flow *to)
{
	struct flow *from = &p->flow;
	__u32 check = transport_at(from) + (is_tcp(from) ? TCP_CHECK_AT : UDP_CHECK_AT);
	__u64 how = is_tcp(from) ? 0 : BPF_F_MARK_MANGLED_0;
	__u32 old_ports = *(__u32 *)&from->from, ports = *(__u32 *)&to->from;
	__u8 ttl = p->ttl - 1;

	// The checksum lies behind the other fields, so no write can fail once it has been written.
	if (is_ipv6(from)) {
		__u32 change = bpf_csum_diff(from->ips, sizeof(from->ips), to->ips, sizeof(to->ips), 0);
		if (bpf_l4_csum_replace(skb, check, 0, change, how | BPF_F_PSEUDO_HDR))
			return false;
		bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, hop_limit), &ttl, 1, BPF_F_RECOMPUTE_CSUM);
		bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), to->ips, sizeof(to->ips), BPF_F_RECOMPUTE_CSUM);
		bpf_skb_store_bytes(skb, ETH_HLEN + sizeof(struct ipv6hdr), &ports, sizeof(ports), 0);
	} else {
		__u32 words[] = {~from->ips[SOURCE], ~from->ips[DEST], to->ips[SOURCE], to->ips[DEST]};
		__u32 change = sum(words, sizeof(words));
		if (bpf_l4_csum_replace(skb, check, 0, change, how | BPF_F_PSEUDO_HDR))
			return false;
		const __u16 one_hop = ~bpf_htons(1 << 8);
		struct {
			__u8 ttl, protocol;
			__u16 check;
			__u32 source, dest, ports;
		} fields = {ttl, from->vni_protocol, fold((__u16)~p->ip_check + change + one_hop), words[2], words[3], ports};
		bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, ttl), &fields, sizeof(fields), 0);
	}

	if (ports != old_ports)
		bpf_l4_csum_replace(skb, check, old_ports, ports, how | sizeof(ports));
	bpf_skb_store_bytes(skb, 0, to->macs, sizeof(to->macs), 0);
	return true;
}

// replace_tcp_word rewrites four bytes of a TCP header, which are (old & kept) + added in host byte order.
INLINE bool replace_tcp_word(struct __sk_buff *skb, __u32 tcp, __u32 at, __u32 kept, __u32 added)
{
	__be32 old;
	if (bpf_skb_load_bytes(skb, tcp + at, &old, sizeof(old)))
		return false;
	__be32 word = bpf_htonl((bpf_ntohl(old) & kept) + added);
	return !bpf_l4_csum_replace(skb, tcp + TCP_CHECK_AT, old, word, sizeof(word)) &&
		!bpf_skb_store_bytes(skb, tcp + at, &word, sizeof(word), 0);
}
