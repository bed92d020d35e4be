// Which TCP connections end in a workload's socket (docs/dev/decisions/0029).
//
// A kernel without DECAP_L4_UDP leaves a merged (GRO) packet marked as a tunnel's after decapsulation. A
// socket ignores those marks, but a NIC or a VM could misread them. Such a packet therefore bypasses the
// VXLAN device only if the workload's latest SYN-ACK or bare ACK on its connection came from a socket.
#pragma once

#include "flow.h"
#include "maps.h"
#include "packet.h"
#include "wire.h"

// Whether the kernel lacks DECAP_L4_UDP. Only then is the map used.
volatile const bool keeps_tunnel_marks = false;

// tcp_header returns the TCP header of an IPv4 or IPv6 frame, or NULL. It assumes no IP options; see flow_of.
INLINE __u8 *tcp_header(struct __sk_buff *skb)
{
	void *ip = (void *)(long)skb->data + ETH_HLEN, *end = (void *)(long)skb->data_end;
	struct iphdr *ip4 = ip;
	struct ipv6hdr *ip6 = ip;
	if ((void *)(ip4 + 1) + TCP_SIZE > end)
		return NULL;
	if (ip4->version == 4)
		return ip4->protocol == IPPROTO_TCP ? (__u8 *)(ip4 + 1) : NULL;
	return (void *)(ip6 + 1) + TCP_SIZE <= end && ip6->nexthdr == IPPROTO_TCP ? (__u8 *)(ip6 + 1) : NULL;
}

// is_tcp_control reports whether a frame is a SYN, or a TCP segment without data. The receiver of any
// transfer sends those, whereas requests and responses need not pay for a lookup.
INLINE bool is_tcp_control(struct __sk_buff *skb)
{
	__u8 *tcp = tcp_header(skb);
	if (!tcp)
		return false;
	__u32 ip_size = skb->protocol == IPV4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
	__u32 headers = ETH_HLEN + ip_size + (tcp[TCP_OFFSET_AT] >> 4) * 4;
	bool is_bare = skb->len <= headers || skb->len <= ETH_ZLEN; // a VM may pad its frames
	return is_bare || tcp[TCP_FLAGS_AT] & SYN;
}

// is_from_socket reports whether the frame is charged to a TCP connection. Routing releases a packet from
// its socket, and that of a tap is not TCP. The socket that sends the kernel's resets is closed.
INLINE bool is_from_socket(struct __sk_buff *skb)
{
	struct bpf_sock *sk = skb->sk;
	if (!sk || sk->state == BPF_TCP_CLOSE)
		return false;
	return sk->state == BPF_TCP_NEW_SYN_RECV || bpf_tcp_sock(sk);
}

// note_socket records whether the connection of a frame from a port ends in a socket. It adds an entry only
// if is_wanted, and not for a SYN, whose response would delete it. It always deletes a wrong one.
INLINE void note_socket(struct __sk_buff *skb, __u32 vni, bool is_wanted)
{
	bool has_socket = is_from_socket(skb);
	__u8 handshake;
	struct flow sent = {};
	if ((has_socket && !is_wanted) || !flow_of(skb, 0, vni, &sent, &handshake))
		return;

	struct flow incoming = reversed(&sent);
	__u32 port = skb->ifindex, *noted = bpf_map_lookup_elem(&sockets, &incoming);
	bool is_noted = noted && *noted == port;
	if (has_socket && !is_noted && handshake != SYN)
		bpf_map_update_elem(&sockets, &incoming, &port, BPF_ANY);
	else if (!has_socket && is_noted)
		bpf_map_delete_elem(&sockets, &incoming);
}

// forget_reopened deletes the entry of an earlier connection with the addresses and ports of an incoming SYN
// or SYN-ACK. The workload may forward the new one, and its replies may take another way.
INLINE void forget_reopened(struct __sk_buff *skb, __u32 vni)
{
	pull_headers(skb);
	__u8 *tcp = tcp_header(skb);
	if (!tcp || !(tcp[TCP_FLAGS_AT] & SYN))
		return;

	struct flow incoming = {};
	__u8 handshake;
	if (flow_of(skb, 0, vni, &incoming, &handshake) && bpf_map_lookup_elem(&sockets, &incoming)) // needs no lock
		bpf_map_delete_elem(&sockets, &incoming);
}

// ends_in_socket reports whether the frame at an offset is for a socket behind its destination's port.
INLINE bool ends_in_socket(struct __sk_buff *skb, __u32 at, struct destination *to)
{
	struct flow incoming = {};
	__u8 handshake;
	if (!flow_of(skb, at, to->station.vni, &incoming, &handshake))
		return false;
	__u32 *port = bpf_map_lookup_elem(&sockets, &incoming);
	return port && *port == to->link;
}
