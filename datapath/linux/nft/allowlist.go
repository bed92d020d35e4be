package nft

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// The VTEP allowlist of an underlay, either the host's or the tunnel namespace, as nft would print
// it:
//
//	table inet heddle {
//		counter denied { }
//		counter forged { }
//		set members4 { typeof ip saddr . @th,96,32 }
//		set members6 { typeof ip6 saddr . @th,96,32 }
//		chain judge {
//			meta nfproto ipv4 ip saddr . @th,96,32 @members4 accept
//			meta nfproto ipv6 ip6 saddr . @th,96,32 @members6 accept
//			counter name "denied" drop
//		}
//		chain leave {
//			meta skuid >= 0 meta priority != 8 counter name "forged" drop
//			notrack
//		}
//		chain prerouting { type filter hook prerouting priority raw;  OURS notrack }
//		chain input      { type filter hook input priority raw;       OURS goto judge }
//		chain output     { type filter hook output priority raw;      OURS goto leave }
//	}
//
// where OURS is: meta l4proto udp, th dport PORT, @th,96,32 & -(MINVNI << 8) != 0. Packets are
// checked in the input hook, after reassembly, because a first fragment that is too short to hold
// the VNI would otherwise pass. This also leaves alone the packets that the host forwards.
//
// The leave chain stops local processes from sending VXLAN. Their packets have a socket owner. The
// kernel's own VXLAN packets have none, because a workload's socket is in another namespace, unless
// the host itself is the workload (see hostPriority).
//
// The tunnel namespace has only the chains input and judge. Nothing tracks connections there, and only
// root can enter it, who could also set the priority.
//
// The VNI is loaded together with the reserved byte after it, which Linux requires to be 0, and is
// compared with a mask. Four aligned bytes and a mask use nftables' fast paths; three bytes or an
// ordered comparison would cost 2.5% of the packet rate.
var allowlistTable = inet(tableName)

const (
	unknownVTEPCounter = "denied"
	spoofedCounter     = "forged"
	vniOffset          = 12 // from the UDP header; after the VXLAN flags and a reserved field
	vniBytes           = 4  // including the reserved byte after it
	inboundChain       = "judge"
	outboundChain      = "leave"
)

func allowlistRules(t *table, f datapath.Allowlist) {
	addAllowlistMembers(t, f)
	t.addCounters(unknownVTEPCounter, spoofedCounter)
	t.addChain(inboundChain, acceptMember(families[0]), acceptMember(families[1]), dropAs(unknownVTEPCounter))

	ours, raw := matchVXLAN(f.Port, f.MinVNI), *nftables.ChainPriorityRaw
	input := filterChain("input", nftables.ChainHookInput, raw, slices.Concat(ours, goTo(inboundChain)))
	if f.NS != (datapath.NS{}) {
		t.chains = append(t.chains, input)
		return
	}

	notrack := []expr.Any{&expr.Notrack{}}
	lacksHostPriority := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: nativeEndian(hostPriority)},
	}
	t.addChain(outboundChain, slices.Concat(hasSocketOwner(), lacksHostPriority, dropAs(spoofedCounter)), notrack)

	t.chains = append(t.chains,
		filterChain("prerouting", nftables.ChainHookPrerouting, raw, slices.Concat(ours, notrack)),
		input,
		filterChain("output", nftables.ChainHookOutput, raw, slices.Concat(ours, goTo(outboundChain))))
}

func addAllowlistMembers(t *table, f datapath.Allowlist) {
	for _, family := range families {
		t.named[membersSet+family.suffix] = namedSet{
			key:       nftables.MustConcatSetType(family.addrType(), nftables.TypeInteger),
			typeofKey: typeofConcat(family.typeofSource(), typeofVNI),
			comment:   allowlistComment,
		}
	}
	for _, a := range f.Allowed {
		set := membersSet + familyOf(a.Source).suffix
		t.put(set, t.named[set], memberKey(a), nil)
	}
}

// memberKey encodes a member of the allowlist: its address, the 24-bit VNI and a reserved byte.
func memberKey(a datapath.Allow) []byte {
	return binary.BigEndian.AppendUint32(a.Source.AsSlice(), a.VNI<<8)
}

// matchVXLAN matches VXLAN packets to port with a VNI of at least minVNI, which must be a power of
// two.
func matchVXLAN(port uint16, minVNI uint32) []expr.Any {
	vniIsHigh := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atTransport, Offset: vniOffset, Len: vniBytes},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: vniBytes,
			Mask: binary.BigEndian.AppendUint32(nil, -(minVNI << 8)), Xor: make([]byte, vniBytes),
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, vniBytes)},
	}
	return slices.Concat(protocolIs(unix.IPPROTO_UDP), payloadIs(atTransport, 2, bigEndian(port)), vniIsHigh)
}

// acceptMember accepts a packet whose source address and VNI are on the allowlist.
func acceptMember(f inetFamily) []expr.Any {
	loadVNI := &expr.Payload{DestRegister: f.nextReg, Base: atTransport, Offset: vniOffset, Len: vniBytes}
	return acceptIf(familyIs(f.proto), []expr.Any{f.loadSourceAddr(), loadVNI, inSet(membersSet + f.suffix)})
}

// TryAllowlist writes a VTEP allowlist in the calling thread's namespace, which should be temporary, to
// find out whether the kernel supports it.
func TryAllowlist() error {
	tables := NewTables(netns.Resolver{})
	defer tables.Close()

	return tables.onHost(func(c *Conn) error {
		_, err := c.SetTable(datapath.Allowlist{Port: 4789, MinVNI: 1 << 23})
		return err
	})
}

// Denied returns how many VXLAN packets the allowlists of the host and the given underlays have
// dropped since their tables were created: those received from unknown VTEPs, and those that local
// processes tried to send.
func (t *Tables) Denied(underlays ...datapath.NS) (received, sent uint64, err error) {
	add := func(c *Conn) error {
		packets, err := c.counters(allowlistTable)
		received += packets[unknownVTEPCounter]
		sent += packets[spoofedCounter]
		return err
	}
	if err := t.onHost(add); err != nil {
		return 0, 0, err
	}

	for _, ns := range underlays {
		c, err := t.openAt(ns)
		if datapath.FaultOf(err) == datapath.NoNamespace {
			continue
		}
		if err == nil {
			err = add(c)
			c.Close()
		}
		if err != nil {
			return received, sent, fmt.Errorf("in namespace %s: %w", ns, err)
		}
	}
	return received, sent, nil
}
