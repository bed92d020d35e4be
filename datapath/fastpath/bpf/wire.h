// The headers of frames and VXLAN packets, and their checksums.
#pragma once

#include <stdbool.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define INLINE static __always_inline

#define AF_INET 2
#define IPV4 bpf_htons(ETH_P_IP)
#define IPV6 bpf_htons(ETH_P_IPV6)
#define FRAGMENT bpf_htons(0x3fff)        // "more fragments", and the offset
#define VXLAN_FLAGS bpf_htonl(0x08000000) // the VNI is valid

enum { ECN_ECT0 = 2, ECN_CE = 3 };
enum { DHCP_CLIENT = 68, DHCP6_CLIENT = 546 };
enum { ECHO_REQUEST6 = 128, ECHO_REPLY6 = 129 };
enum { FIN = 1, SYN = 2, RST = 4, ACK = 16 };
enum { TCP_SEQ_AT = 4, TCP_ACK_AT = 8, TCP_OFFSET_AT = 12, TCP_FLAGS_AT = 13, TCP_WINDOW_AT = 14 };
enum { TCP_CHECK_AT = 16, TCP_SIZE = 20 };
enum { UDP_CHECK_AT = 6 };

// A VTEP's address. It is IPv6 inside WireGuard, and otherwise IPv4-mapped.
struct address {
	__be32 words[4];
};

struct ethernet {
	__u16 to[3], from[3];
	__be16 type;
};

// The headers between the outer IP header and the workload's packet (RFC 7348, section 5).
struct vxlan {
	struct udphdr udp;
	__be32 flags, vni;
	struct ethernet inner;
};

struct tunnel {
	struct iphdr ip;
	struct vxlan vxlan;
};

struct tunnel6 {
	__be32 class_and_label; // after the version
	__be16 length;
	__u8 protocol, hop_limit;
	struct address from, to;
	struct vxlan vxlan;
};

enum { VXLAN_SIZE = 30, OVERHEAD = 50, OVERHEAD6 = 70 }; // their bytes, without padding

// sum adds up 16-bit words for a checksum (RFC 1071).
INLINE __u32 sum(void *words, int bytes)
{
	__u32 total = 0;
#pragma unroll
	for (int i = 0; i < bytes / 2; i++)
		total += ((__u16 *)words)[i];
	return total;
}

// fold turns a sum into a checksum.
INLINE __u16 fold(__u32 total)
{
	total = (total & 0xffff) + (total >> 16);
	return ~(total + (total >> 16));
}

// checksum returns the IP header checksum, which is 0 if the header's own is correct.
INLINE __u16 checksum(struct iphdr *ip)
{
	return fold(sum(ip, sizeof(*ip)));
}

// packet_sum returns the sum of a whole TCP or UDP packet without reading its payload, or 0 if that
// is not possible. Once its checksum is filled in, possibly by the NIC, a segment sums to the
// complement of its pseudo-header, whose addresses cancel those of the IP header. This is the
// kernel's local checksum offload (Documentation/networking/checksum-offloads.rst).
INLINE __u32 packet_sum(__u32 before_addresses, __u8 protocol, __u16 length, struct udphdr *udp)
{
	if (protocol != IPPROTO_TCP &&
		(protocol != IPPROTO_UDP || !udp->check || bpf_ntohs(udp->len) != length))
		return 0;
	return before_addresses + (__u16)~bpf_htons(protocol) + (__u16)~bpf_htons(length);
}

// udp_checksum returns the outer checksum, given the sums of the outer addresses and the inner packet.
INLINE __u16 udp_checksum(struct vxlan *v, __u32 addresses, __u32 inner_sum)
{
	__u32 pseudo = addresses + bpf_htons(IPPROTO_UDP) + v->udp.len;
	return fold(pseudo + sum(v, VXLAN_SIZE) + inner_sum) ?: 0xffff;
}
