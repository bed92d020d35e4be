// The fast path's programs. They forward only frames that are clearly valid. All others
// continue unchanged to the source guard, the VTEP allowlist and the bridge.
//
//   first stage:   port → VXLAN device            VXLAN device → workload      port → workload
//   second stage:  port → uplink → underlay       underlay → uplink → workload or router
//   shortcuts:     port, VXLAN device or uplink → workload, host or another node
//
// The router is the network's namespace, to which other nodes send the packets of published ports.
// A program can redirect into another namespace only across a veth, hence the uplink. The underlay
// of an encrypted network is a WireGuard device, and its uplink leads to that device's namespace.

#include "decapsulate.h"
#include "encapsulate.h"
#include "flow.h"
#include "guard.h"
#include "maps.h"
#include "policy.h"
#include "shortcuts.h"
#include "sockets.h"
#include "stations.h"
#include "wire.h"

// The VNI for the programs that are loaded once per network, because before Linux 6.13 a program
// cannot find out which namespace it runs in.
volatile const __u32 network_vni = 0;

// heddle_remember handles frames that leave a network's namespace. It needs the VNI only for a policy.
SEC("tc") int heddle_remember(struct __sk_buff *skb)
{
	__u32 ticket = skb->tc_index;
	if (ticket == DECOY)
		return TC_ACT_SHOT;
	if (ticket) {
		skb->tc_index = 0;
		learn(skb, ticket);
	}

	__u32 mark = skb->mark;
	if (mark < VERDICT_WANTED || mark > VERDICT_REPLY)
		return PASS;
	skb->mark = 0;
	struct flow f = {};
	__u8 handshake;
	if (mark == VERDICT_WANTED || !flow_of(skb, 0, network_vni, &f, &handshake))
		return PASS;
	if (is_tcp(&f)) {
		bool is_call = mark == VERDICT_CALL;
		if (is_call)
			f.from = 0;
		else
			f.to = 0;
		if (handshake == (is_call ? SYN : SYN | ACK))
			f.vni_protocol |= HANDSHAKE;
	}
	__u64 until = bpf_ktime_get_coarse_ns() + VERDICT_LIFETIME;
	bpf_map_update_elem(&verdicts, &f, &until, BPF_ANY);
	return PASS;
}

// heddle_shortcut handles a frame that the router may be about to forward. All networks share it,
// because it takes long to verify.
SEC("tc") int heddle_shortcut(struct __sk_buff *skb)
{
	struct destination to = {};
	int leads = take_shortcut(skb, &to);
	if (!leads)
		return PASS;
	if (leads == NOWHERE)
		return TC_ACT_SHOT;
	if (leads != TO_NODE)
		return leads == THROUGH_VETH ? bpf_redirect(to.link, 0) : to_peer(skb, to.link);

	struct frame f;
	struct source unused;
	return ordinary(skb, 0, &f, &unused) ? to_node(skb, &to, &f) : to_vxlan(skb, to.link);
}

// past_router continues in heddle_shortcut, if that is loaded.
INLINE int past_router(struct __sk_buff *skb, bool is_from_port)
{
	skb->cb[ARG_VNI] = network_vni, skb->cb[ARG_IS_FROM_PORT] = is_from_port;
	bpf_tail_call(skb, &shared, 0);
	return PASS;
}

// heddle_port handles frames sent by a workload.
SEC("tc") int heddle_port(struct __sk_buff *skb)
{
	skb->tc_index = 0; // it could be a forged ticket
	struct frame f;
	struct source from;
	struct destination to = {};
	if (!ordinary(skb, network_vni, &f, &from))
		return PASS;

	bool is_known = find(network_vni, f.eth.to, &to);
	bool is_valid = is_known && !(to.flags & ROUTER) && fits(skb, ETH_HLEN, &to) && may_send(&from);
	if (keeps_tunnel_marks && is_tcp_control(skb))
		note_socket(skb, network_vni, is_valid && to.uplink && !(to.flags & (LOCAL | ENCRYPTED)));

	if (!is_known)
		return past_router(skb, true);
	if (!is_valid)
		return PASS;
	if (!allowed(skb, 0, &to))
		return ask_policy(skb, &to);
	if (to.flags & LOCAL)
		return to.flags & ISOLATED || to.link == from.port ? PASS : deliver(skb, &to);
	return to_node(skb, &to, &f);
}

// heddle_vxlan handles frames received by the VXLAN device.
SEC("tc") int heddle_vxlan(struct __sk_buff *skb)
{
	if (keeps_tunnel_marks)
		forget_reopened(skb, network_vni);

	struct ethernet *eth = (void *)(long)skb->data;
	struct destination to;
	if ((void *)(eth + 1) > (void *)(long)skb->data_end || skb->vlan_present)
		return PASS;
	skb->tc_index = 0;
	if (!find_receiver(network_vni, eth, &to) || to.flags & ROUTER)
		return past_router(skb, false);
	if (!(to.flags & LOCAL) || !fits(skb, ETH_HLEN, &to))
		return PASS;
	return allowed(skb, 0, &to) ? deliver(skb, &to) : ask_policy(skb, &to);
}

// heddle_underlay handles packets arriving on the interface with the host's data-path address.
SEC("tc") int heddle_underlay(struct __sk_buff *skb)
{
	struct tunnel t;
	struct vxlan *v = &t.vxlan;
	__u32 length = skb->len - ETH_HLEN;
	if (skb->protocol != IPV4 || skb->pkt_type != PACKET_HOST || skb->vlan_present ||
		bpf_skb_load_bytes(skb, ETH_HLEN, &t, OVERHEAD) || !is_udp4(&t.ip, length) ||
		!is_vxlan(v, length - sizeof(t.ip)))
		return PASS;
	__u64 *passed_at = last_passed(v);
	if (!passed_at)
		return PASS;
	bool congested = (t.ip.tos & ECN_CE) == ECN_CE; // the kernel carries that mark inwards
	if (congested)
		return pass_in_order(passed_at);

	struct destination to;
	if (would_overtake(passed_at) ||
		!admitted(skb, ETH_HLEN + OVERHEAD, mapped(t.ip.saddr), mapped(t.ip.daddr), v, &to) ||
		to.flags & ENCRYPTED || !decapsulate(skb, v, OVERHEAD))
		return skb->gso_size ? pass_in_order(passed_at) : PASS;
	return to_network(skb, v, &to);
}

// heddle_wg handles packets that a WireGuard device has decrypted. They have no Ethernet header, and
// WireGuard has verified their source address.
SEC("tc") int heddle_wg(struct __sk_buff *skb)
{
	struct tunnel6 t;
	struct vxlan *v = &t.vxlan;
	if (skb->protocol != IPV6 || bpf_skb_load_bytes(skb, 0, &t, OVERHEAD6) ||
		!is_udp6(&t, skb->len) || !is_vxlan(v, bpf_ntohs(t.length)))
		return PASS;
	__u64 *passed_at = last_passed(v);
	if (!passed_at)
		return PASS;
	bool congested = (bpf_ntohl(t.class_and_label) >> 20 & ECN_CE) == ECN_CE;
	if (congested || skb->gso_size)
		return pass_in_order(passed_at);

	struct destination to;
	if (would_overtake(passed_at) || !admitted(skb, OVERHEAD6, t.from, t.to, v, &to) ||
		!(to.flags & ENCRYPTED) || !decapsulate(skb, v, OVERHEAD6))
		return PASS;
	if (bpf_skb_change_head(skb, ETH_HLEN, 0)) // cannot fail: the removed headers have left room
		return TC_ACT_SHOT;
	return to_network(skb, v, &to);
}

// from_uplink passes on a frame that has entered its network. The router's appears to have arrived
// on the VXLAN device.
INLINE int from_uplink(struct __sk_buff *skb, __u32 mark, __u32 link)
{
	return mark == FOR_PORT ? to_peer(skb, link) : bpf_redirect(link, BPF_F_INGRESS);
}

// heddle_uplink runs at both ends of an uplink and forwards the frames that have crossed it. It does
// no lookups, so that a map update cannot strand a frame halfway.
SEC("tc") int heddle_uplink(struct __sk_buff *skb)
{
	__u32 mark = skb->mark, link = skb->cb[0];
	if (mark != FOR_PORT && mark != FOR_ROUTER && mark != FOR_UNDERLAY)
		return PASS;
	skb->mark = 0;
	if (mark != FOR_UNDERLAY)
		return from_uplink(skb, mark, link);
	struct bpf_redir_neigh hop = {.nh_family = AF_INET, .ipv4_nh = skb->cb[1]};
	return bpf_redirect_neigh(link, &hop, sizeof(hop), 0);
}

// heddle_gateway handles frames that a network receives from the host. It runs after heddle_uplink, and
// stands in for it if that has been removed.
SEC("tc") int heddle_gateway(struct __sk_buff *skb)
{
	__u32 mark = skb->mark;
	skb->tc_index = 0;
	if (mark != FOR_PORT && mark != FOR_ROUTER)
		return past_router(skb, false);
	skb->mark = 0;
	return from_uplink(skb, mark, skb->cb[0]);
}

// heddle_wg_link is heddle_uplink for an encrypted network. Neither forwards the other's outgoing
// frames, so a stale link index cannot send plaintext to the host's interfaces.
SEC("tc") int heddle_wg_link(struct __sk_buff *skb)
{
	__u32 mark = skb->mark, link = skb->cb[0];
	if (mark != FOR_PORT && mark != FOR_ROUTER && mark != FOR_WIREGUARD)
		return PASS;
	skb->mark = 0;
	return mark == FOR_WIREGUARD ? bpf_redirect(link, 0) : from_uplink(skb, mark, link);
}

// heddle_probe returns 1 if the kernel knows DECAP_L4_UDP. It is run once, and never attached.
SEC("tc") int heddle_probe(struct __sk_buff *skb)
{
	return !bpf_skb_adjust_room(skb, -OVERHEAD, BPF_ADJ_ROOM_MAC, DECAP_L3_IPV4 | DECAP_L4_UDP);
}

char _license[] SEC("license") = "Apache-2.0";
