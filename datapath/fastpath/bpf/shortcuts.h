// Shortcuts carry the packets of busy TCP and UDP flows past the router (docs/dev/decisions/0125).
//
// A shortcut repeats for a second what the router did to an earlier packet of the same flow and
// direction. The next packet takes the router again, so conntrack, the routes and the policy stay the
// only authorities. So do a handshake, and everything from a FIN on.
//
// Conntrack loses track of the sequence numbers of such a connection. Its two entries therefore stay
// in the map until it ends, and follow those numbers instead.
#pragma once

#include "encapsulate.h"
#include "flow.h"
#include "guard.h"
#include "maps.h"
#include "packet.h"
#include "stations.h"
#include "wire.h"

#define SHORTCUT_LIFETIME (1000 * 1000 * 1000)
#define UDP_STREAM_AGE (2020 * 1000 * 1000) // from which a packet earns conntrack's long timeout

enum { BUSY_PACKETS = 8 }; // in about a second; a power of two
enum { DECOY = 0x6864 };   // a tc_index; tickets are odd
enum { DECOY_MARK = 0x68640006 }; // of a copy that must get that index
enum { NOWHERE = -1 };     // where a decoy leads that conntrack must not see
enum { ARG_VNI, ARG_IS_FROM_PORT }; // the arguments of heddle_shortcut, in skb->cb

// Whether a veth counts the frames that bpf_redirect_peer delivers to it, which `docker stats` shows.
volatile const bool peers_count = false;

INLINE void *element(void *array, __u32 index)
{
	return bpf_map_lookup_elem(array, &index);
}

enum { PRIME = 0x9e3779b1 };

// hash_of identifies a flow and the second. Flows that share a counter restart each other's count, so
// they must not keep meeting: a request and its reply would alternate for good.
INLINE __u32 hash_of(struct folded_flow *key, __u64 now)
{
	__u32 flow = ((key->source * PRIME + key->dest) * PRIME + *(__u32 *)&key->from) * PRIME;
	return (flow ^ (__u32)(now >> 30) * PRIME) * PRIME;
}

INLINE __u32 *counter_of(__u32 hash)
{
	return element(&activity, hash / (0x100000000 / ACTIVITY_SLOTS));
}

// start_of returns the number from which a counter starts.
INLINE __u32 start_of(__u32 hash)
{
	return hash * BUSY_PACKETS;
}

// is_reopened reports whether the flow's latest packet was a SYN, which has cleared its counter.
INLINE bool is_reopened(struct packet *p)
{
	struct folded_flow key = folded(&p->flow);
	__u32 hash = hash_of(&key, bpf_ktime_get_coarse_ns()), *counter = counter_of(hash);
	return counter && *counter == start_of(hash);
}

// is_busy counts a packet of a flow without an entry, and reports whether the flow should get one.
INLINE bool is_busy(struct folded_flow *key, struct packet *p, __u64 now)
{
	__u32 hash = hash_of(key, now), *counter = counter_of(hash);
	if (!counter)
		return false;

	__u32 start = start_of(hash), packets = *counter - start;
	if (packets >= BUSY_PACKETS || p->flags != ACK)
		packets = 0;
	*counter = p->flags == SYN ? start : start + packets + 1;
	return packets + 1 == BUSY_PACKETS;
}

// other_direction returns the entry for the replies to s, or NULL.
INLINE struct shortcut *other_direction(struct shortcut *s)
{
	struct folded_flow key = folded_reply(&s->becomes);
	struct shortcut *other = bpf_map_lookup_elem(&shortcuts, &key);
	return other && is_reply(&other->is, &s->becomes) && is_reply(&other->becomes, &s->is) ? other : NULL;
}

INLINE void forget(struct shortcut *s)
{
	if (!s)
		return;
	struct folded_flow key = folded(&s->is);
	bpf_map_delete_elem(&shortcuts, &key);
}

// follow records the progress of a sender.
INLINE void follow(struct shortcut *s, struct packet *p)
{
	if ((__s32)(p->end - s->end) > 0)
		s->end = p->end, s->repeats = 0;
	else
		s->repeats = p->seq == s->end ? 0 : s->repeats + 1;
	if ((__s32)(p->ack - s->ack) > 0)
		s->ack = p->ack;
}

// announce_reset makes conntrack believe a valid reset. It compares the sequence number only while a
// connection is established, so the frame turns into a FIN, and a copy of the reset follows it. The FIN
// is dropped as it leaves the router, and is so far behind the window that no receiver would accept it.
INLINE void announce_reset(struct __sk_buff *skb, __u32 tcp)
{
	if (bpf_clone_redirect(skb, skb->ifindex, BPF_F_INGRESS))
		return;
	skb->tc_index = DECOY;
	if (replace_tcp_word(skb, tcp, TCP_SEQ_AT, ~0, -(1 << 30)))
		replace_tcp_word(skb, tcp, TCP_OFFSET_AT, 0xff00ffff, (FIN | ACK) << 16);
}

// send_decoy sends a copy of the frame after it, which only conntrack will see.
INLINE void send_decoy(struct __sk_buff *skb)
{
	skb->mark = DECOY_MARK;
	bpf_clone_redirect(skb, skb->ifindex, BPF_F_INGRESS);
	skb->mark = 0;
}

// limit_doubt handles the abort of a connection without shortcuts. If conntrack doubts a reset, it applies
// the timeout that is raised for shortcuts. A probe with a zero window restores the five minutes, until the
// next real segment. The reset must come last, or a reused port would not get a new entry.
INLINE void limit_doubt(struct __sk_buff *skb, struct packet *p)
{
	__u32 vni = skb->cb[ARG_VNI], tcp = transport_at(&p->flow);
	bool is_refusal = !p->seq;
	__be32 flags_and_window;
	if (is_refusal || !bpf_map_lookup_elem(&gateways, &vni) ||
		bpf_skb_load_bytes(skb, tcp + TCP_OFFSET_AT, &flags_and_window, sizeof(flags_and_window)) ||
		!replace_tcp_word(skb, tcp, TCP_SEQ_AT, ~0, -1))
		return;

	replace_tcp_word(skb, tcp, TCP_OFFSET_AT, 0xff000000, ACK << 16);
	send_decoy(skb);
	replace_tcp_word(skb, tcp, TCP_SEQ_AT, ~0, 1);
	replace_tcp_word(skb, tcp, TCP_OFFSET_AT, 0, bpf_ntohl(flags_and_window));
	send_decoy(skb);
}

// interrupt handles a SYN, FIN or RST. It returns false if that has ended the connection.
INLINE bool interrupt(struct __sk_buff *skb, struct shortcut *s, struct packet *p)
{
	struct shortcut *other = other_direction(s);
	if (other) {
		s->until = other->until = 0; // conntrack must see the response, too
		if (p->flags & FIN)
			s->has_closed = true;

		bool is_valid_reset = p->flags & RST && (p->seq == s->end || p->seq == other->ack); // RFC 5961
		bool is_new = p->flags == (SYN | ACK);
		if (is_valid_reset)
			announce_reset(skb, transport_at(&p->flow));
		else if (!is_new && !(s->has_closed && other->has_closed))
			return true;
	}
	forget(other);
	forget(s);
	return false;
}

// may_skip_guard reports whether the frame has no source guard, or one that only checks its source.
INLINE bool may_skip_guard(struct __sk_buff *skb)
{
	struct frame f;
	struct source from;
	return !skb->cb[ARG_IS_FROM_PORT] || (ordinary(skb, skb->cb[ARG_VNI], &f, &from) && may_send(&from));
}

// ask notes a packet on its way into the router, for learn.
INLINE void ask(struct __sk_buff *skb, struct packet *p, __u32 epoch)
{
	struct question *q = element(&questions, 0);
	if (!q)
		return;
	q->packet = *p, q->epoch = epoch, q->entrance = skb->ifindex;
	skb->tc_index = q->ticket = bpf_get_prandom_u32() >> 16 | 1;
}

// recall returns the shortcut that a packet may take, or NULL.
INLINE struct shortcut *recall(struct __sk_buff *skb, struct packet *p)
{
	__u64 now = bpf_ktime_get_coarse_ns();
	struct folded_flow key = folded(&p->flow);
	struct shortcut *s = bpf_map_lookup_elem(&shortcuts, &key);
	bool has_entry = s && s->entrance == skb->ifindex && is_same(&s->is, &p->flow);
	if (p->flags == (RST | ACK) && !(has_entry && other_direction(s))) {
		forget(has_entry ? s : NULL);
		is_busy(&key, p, now); // so that the connection's own SYN does not count for is_reopened
		limit_doubt(skb, p);
		return NULL;
	}
	if (s ? !has_entry : !is_busy(&key, p, now))
		return NULL;

	// This goes on after the maps have expired, so that resets count without the daemon.
	if (s) {
		s->seen = now;
		if (!(p->flags & (SYN | RST)))
			follow(s, p);
		if (p->flags != ACK && !interrupt(skb, s, p))
			return NULL;
	}

	__u64 *expires = element(&expiry, 0);
	__u32 *current = element(&epoch, 0);
	if (!expires || !current || *expires < now)
		return NULL;
	if (s && p->flags == ACK && s->until > now && s->epoch == *current && p->size <= s->size && p->ttl > 1)
		return s;
	if (may_skip_guard(skb))
		ask(skb, p, *current);
	return NULL;
}

// take_shortcut translates a frame that has a shortcut, and returns where it leads, or 0. It fills in all
// of the destination for TO_NODE, and otherwise its link.
INLINE int take_shortcut(struct __sk_buff *skb, struct destination *to)
{
	__u32 vni = skb->cb[ARG_VNI];
	struct packet p = {};
	pull_headers(skb);
	bool is_parsed = parse(skb, vni, &p);
	if (skb->mark == DECOY_MARK) { // it was queued, so the next connection on its ports may have overtaken it
		skb->mark = 0, skb->tc_index = DECOY;
		return is_parsed && is_reopened(&p) ? NOWHERE : 0;
	}

	struct shortcut *s = is_parsed ? recall(skb, &p) : NULL;
	if (!s)
		return 0;

	struct flow becomes = s->becomes;
	int leads = s->leads;
	to->link = s->exit;
	barrier(); // see find
	if (!is_same(&s->is, &p.flow))
		return 0;
	// Routing releases a packet from its socket. The VTEP allowlist refuses VXLAN with one of the host's.
	bool is_from_host = !skb->cb[ARG_IS_FROM_PORT] && skb->sk;
	if (leads == TO_NODE && (is_from_host || !find(vni, becomes.macs, to) || to->flags & (LOCAL | ROUTER)))
		return 0;
	if (!translate(skb, &p, &becomes))
		return 0;

	struct traffic *t = bpf_map_lookup_elem(&traffic, &vni);
	if (t) {
		t->shortened++;
		if (leads == TO_HOST || leads == TO_WORKLOAD)
			count(leads == TO_HOST ? &t->to_host : &t->delivered, skb, 0);
	}
	return leads;
}

// leads_to returns where a frame that leaves the router is going, or 0 if no shortcut may lead there.
INLINE int leads_to(__u32 exit, __u32 vni, struct flow *f)
{
	__u32 *uplink = bpf_map_lookup_elem(&gateways, &vni);
	if (!uplink || !*uplink)
		return 0;

	// Past the queue, packets can overtake the one that has renewed their shortcut. TCP restores the order.
	bool may_skip_queue = peers_count && is_tcp(f);
	if (*uplink == exit)
		return may_skip_queue ? TO_HOST : THROUGH_VETH;
	struct destination to;
	if (!find(vni, f->macs, &to) || to.link != exit || to.flags & ROUTER)
		return 0;
	if (to.flags & LOCAL)
		return may_skip_queue ? TO_WORKLOAD : THROUGH_VETH;
	return TO_NODE;
}

// answered returns the question that a frame answers, and parses the frame. It returns NULL unless the
// frame is the one that was asked about, one hop later.
INLINE struct question *answered(struct __sk_buff *skb, __u32 ticket, struct packet *p)
{
	struct question *q = element(&questions, 0);
	if (!q || q->ticket != ticket)
		return NULL;
	q->ticket = 0;

	struct packet *was = &q->packet;
	bool is_routed = parse(skb, was->flow.vni_protocol >> 8, p) && p->flow.vni_protocol == was->flow.vni_protocol &&
		p->end == was->end && p->size == was->size && p->ttl == was->ttl - 1;
	return is_routed ? q : NULL;
}

// learn records what the router has made of a frame.
INLINE void learn(struct __sk_buff *skb, __u32 ticket)
{
	__u32 exit = skb->ifindex;
	struct packet p = {};
	struct question *q = answered(skb, ticket, &p);
	int leads = q ? leads_to(exit, p.flow.vni_protocol >> 8, &p.flow) : 0;
	if (!leads)
		return;
	if (leads == TO_NODE)
		set_flow_hash(skb, port_number(skb));

	__u64 now = bpf_ktime_get_coarse_ns();
	struct folded_flow key = folded(&q->packet.flow);
	struct shortcut *s = bpf_map_lookup_elem(&shortcuts, &key);
	if (!s) {
		struct shortcut first = {
			.is = q->packet.flow, .becomes = p.flow, .entrance = q->entrance, .exit = exit,
			.leads = leads, .first_seen = now, .seen = now, .end = p.end, .ack = p.ack,
		};
		bpf_map_update_elem(&shortcuts, &key, &first, BPF_NOEXIST); // if it is full, the router serves
		return;
	}

	if (s->entrance != q->entrance || !is_same(&s->is, &q->packet.flow))
		return;
	struct shortcut *other = other_direction(s);
	if (s->exit != exit || !is_same(&s->becomes, &p.flow)) {
		forget(other);
		forget(s);
		return;
	}

	// Conntrack's timeout may depend on this packet for good, and is short after a zero window.
	bool is_settled = is_tcp(&p.flow) ? p.flags == ACK && p.window && other && !s->has_closed && !other->has_closed :
		now - s->first_seen > UDP_STREAM_AGE;
	s->size = p.size, s->epoch = q->epoch, s->until = is_settled ? now + SHORTCUT_LIFETIME : 0;
}
