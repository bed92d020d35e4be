package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// The daemon announces the probes of a trace in these sets. A probe gets the verdict of any other
// packet, but is neither logged nor counted (docs/dev/decisions/0073). The key is the callee's address,
// the protocol, the callee's port and the caller's port, or else that address and an echo identifier.
const (
	probesSet     = "probes"
	echoProbesSet = "echo-probes"
	probeLifetime = 8 * time.Second // covers the announcement to other nodes, and the trace

	// If its SYN-ACK is lost, the callee repeats it for about a minute, and the caller may then reset
	// the connection. Only such packets match this set.
	halfOpenProbesSet = "half-open-probes"
	halfOpenLifetime  = 70 * time.Second

	maxProbeLength = 128 // bytes
)

// skipLogOfProbes adds a chain that gives announced probes a verdict, and returns the rule that
// jumps to it. That rule must come before those that log, count or cache a packet.
func (t *policyTable) skipLogOfProbes(chain string, result []expr.Any) []expr.Any {
	small := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyLEN, Register: 1},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 4, Size: 4},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: []byte{0, 0, 0, maxProbeLength}},
	}

	var rules [][]expr.Any
	for _, f := range families {
		probes, halfOpen := probesSet+f.suffix, halfOpenProbesSet+f.suffix
		port := nftables.TypeInetService
		key := nftables.MustConcatSetType(f.addrType(), nftables.TypeInetProto, port, port)
		t.named[probes] = namedSet{key: key, flags: unix.NFT_SET_TIMEOUT, size: 1 << 16}
		t.named[halfOpen] = t.named[probes]

		echoes, echoType := echoProbesSet+f.suffix, t.named[probes]
		echoType.key = nftables.MustConcatSetType(f.addrType(), nftables.TypeMark)
		t.named[echoes] = echoType

		// A reply may be of any length, so it must not be able to leave the network.
		var toMember []expr.Any
		if !t.isBridge() {
			toMember = t.isMember(f, receiver)
		}
		hasPorts := protocolIsNot(f.icmp())
		for _, match := range [][][]expr.Any{
			{hasPorts, small, f.probeKey(receiver, sender), {inSet(probes)}},
			{hasPorts, f.probeKey(sender, receiver), {inSet(probes)}, toMember},
			{f.isEcho(true), small, f.echoKey(receiver), {inSet(echoes)}},
			{f.isEcho(false), small, f.echoKey(sender), {inSet(echoes)}},
			{hasTCPFlags(flagRST), small, f.probeKey(receiver, sender), {inSet(halfOpen)}},
			{hasTCPFlags(flagSYN | flagACK), small, f.probeKey(sender, receiver), {inSet(halfOpen)}},
		} {
			rules = append(rules, slices.Concat(t.isFamily(f), slices.Concat(match...), result))
		}
	}
	t.addChain(chain, rules...)
	return jumpTo(chain)
}

func (f inetFamily) probeKey(callee, caller end) []expr.Any {
	return []expr.Any{
		f.loadAddr(callee, 1), &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: f.nextReg},
		loadPort(callee, f.nextReg+1), loadPort(caller, f.nextReg+2),
	}
}

func (f inetFamily) echoKey(callee end) []expr.Any {
	return append([]expr.Any{
		f.loadAddr(callee, 1),
		// nft sets a mark only from four bytes, so the sequence number is loaded and cleared.
		&expr.Payload{DestRegister: f.nextReg, Base: atTransport, Offset: 4, Len: 4},
		&expr.Bitwise{SourceRegister: f.nextReg, DestRegister: f.nextReg, Len: 4, Mask: []byte{0xff, 0xff, 0, 0}, Xor: make([]byte, 4)},
	}, throughMark([]uint32{f.nextReg})...)
}

// ExpectProbe keeps a probe and its replies out of the log and the counters of a namespace's policy
// for the next seconds. proto is "tcp", "udp" or "icmp", and mark is the source port or the echo
// identifier. It does nothing if there is no policy, and is safe for concurrent use.
func (t *Tables) ExpectProbe(ns datapath.NS, proto string, to netip.AddrPort, mark uint16) error {
	f := familyOf(to.Addr())
	padding := []byte{0, 0}
	key := bigEndian(to.Addr().AsSlice(), []byte{protoNumber(proto), 0}, padding, to.Port(), padding, mark, padding)
	lifetimes := map[string]time.Duration{probesSet: probeLifetime}
	switch proto {
	case "tcp":
		lifetimes[halfOpenProbesSet] = halfOpenLifetime
	case "icmp":
		key = bigEndian(to.Addr().AsSlice(), mark, padding)
		lifetimes = map[string]time.Duration{echoProbesSet: probeLifetime}
	}

	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	defer t.ownPorts.remember(c.id)

	for _, table := range policyTables {
		var all []*netlink.Message
		for set, lifetime := range lifetimes {
			// Before Linux 6.12, adding an existing element does not restart its timeout.
			name := set + f.suffix
			add := table.elementsMessage(unix.NFT_MSG_NEWSETELEM, name, []setElement{{key: key, timeout: lifetime}})
			del := table.elementsMessage(unix.NFT_MSG_DELSETELEM, name, []setElement{{key: key}})
			all = append(all, add, del, add)
		}
		if err := c.transact(all...); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("failed to announce a probe to the policy of %s: %w", ns, err)
		}
	}
	return nil
}
