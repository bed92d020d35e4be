// Which TCP connections end in a workload's socket (docs/dev/decisions/0029).
//
// A kernel without DECAP_L4_UDP leaves a merged (GRO) packet marked as a tunnel's after decapsulation. A
// socket ignores those marks, but a NIC or a VM could misread them. Such a packet therefore bypasses the
// VXLAN device only if the workload's latest SYN or bare ACK on its connection came from a socket.
#pragma once

#include "flow.h"
#include "maps.h"
#include "wire.h"

// Whether the kernel lacks DECAP_L4_UDP. Only then is the map used.
volatile const bool keeps_tunnel_marks = false;

// is_tcp_control reports whether an ordinary frame is a SYN, or a TCP segment without data. The receiver
// of any transfer sends those, whereas requests and responses need not pay for a lookup.
INLINE bool is_tcp_control(struct __sk_buff *skb, __be16 type)
{
	void *ip = (void *)(long)skb->data + ETH_HLEN, *end = (void *)(long)skb->data_end;
	__u32 ip_size = type == IPV4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
	__u8 *tcp = ip + ip_size;
	if ((void *)tcp + TCP_SIZE > end)
		return false;

	__u8 protocol = type == IPV4 ? ((struct iphdr *)ip)->protocol : ((struct ipv6hdr *)ip)->nexthdr;
	__u32 headers = ETH_HLEN + ip_size + (tcp[TCP_OFFSET_AT] >> 4) * 4;
	bool is_bare = skb->len <= headers || skb->len <= ETH_ZLEN; // a VM may pad its frames
	return protocol == IPPROTO_TCP && (is_bare || tcp[TCP_FLAGS_AT] & SYN);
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
// if is_wanted. It always deletes a wrong one, because the ports may have belonged to an earlier connection.
INLINE void note_socket(struct __sk_buff *skb, __u32 vni, bool is_wanted)
{
	bool has_socket = is_from_socket(skb), opens;
	struct flow sent = {};
	if ((has_socket && !is_wanted) || !flow_of(skb, 0, vni, &sent, &opens))
		return;

	struct flow incoming = reversed(&sent);
	__u32 port = skb->ifindex, *noted = bpf_map_lookup_elem(&sockets, &incoming);
	bool is_noted = noted && *noted == port;
	if (has_socket && !is_noted)
		bpf_map_update_elem(&sockets, &incoming, &port, BPF_ANY);
	else if (!has_socket && is_noted)
		bpf_map_delete_elem(&sockets, &incoming);
}

// ends_in_socket reports whether the frame at an offset is for a socket behind its destination's port.
INLINE bool ends_in_socket(struct __sk_buff *skb, __u32 at, struct destination *to)
{
	struct flow incoming = {};
	bool opens;
	if (!flow_of(skb, at, to->station.vni, &incoming, &opens))
		return false;
	__u32 *port = bpf_map_lookup_elem(&sockets, &incoming);
	return port && *port == to->link;
}
