// The cached verdicts of a network's policy.
#pragma once

#include "encapsulate.h"
#include "flow.h"
#include "maps.h"
#include "stations.h"

// Marks of frames that cross the bridge of a network with a policy; see datapath.VerdictWanted.
enum { VERDICT_WANTED = 0x68640010, VERDICT_CALL, VERDICT_REPLY };
#define VERDICT_LIFETIME (1000 * 1000 * 1000)

// The verdicts for a SYN and a SYN-ACK have this bit in their protocol. The rules learn from those segments
// which end opens a connection, so the verdict for the port's other segments must not cover them.
#define HANDSHAKE 0x40

INLINE bool remembered(struct flow *f, __be16 from, __be16 to)
{
	f->from = from, f->to = to;
	__u64 *until = bpf_map_lookup_elem(&verdicts, f);
	return until && *until > bpf_ktime_get_coarse_ns();
}

// allowed reports whether the network has no policy, or has recently allowed the flow of the frame
// at an offset.
INLINE bool allowed(struct __sk_buff *skb, __u32 at, struct destination *to)
{
	if (!(to->flags & POLICY))
		return true;
	struct flow f = {};
	__u8 handshake;
	if (!flow_of(skb, at, to->station.vni, &f, &handshake))
		return false;
	__be16 source = f.from, dest = f.to;
	if (!is_tcp(&f))
		return remembered(&f, source, dest);
	if (handshake & SYN) {
		f.vni_protocol |= HANDSHAKE;
		return handshake & ACK ? remembered(&f, source, 0) : remembered(&f, 0, dest);
	}
	if (bpf_ntohs(dest) <= bpf_ntohs(source)) // try the likelier direction first
		return remembered(&f, 0, dest) || remembered(&f, source, 0);
	return remembered(&f, source, 0) || remembered(&f, 0, dest);
}

// ask_policy passes a frame to the bridge, and requests the verdict of its rules. The mark cannot
// escape, because each link in the destinations of such a network has heddle_remember.
INLINE int ask_policy(struct __sk_buff *skb, struct destination *to)
{
	if (!(to->flags & LOCAL))
		set_flow_hash(skb, port_number(skb));
	skb->mark = VERDICT_WANTED;
	return PASS;
}
