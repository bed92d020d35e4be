package nft

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// picker describes a chain that picks a backend. Ports with as many backends share it.
type picker struct {
	byClient bool
	backends int
}

func (p picker) chain(f inetFamily) string {
	if p.byClient {
		return fmt.Sprintf("hash%s-%d", f.suffix, p.backends)
	}
	return fmt.Sprintf("random%s-%d", f.suffix, p.backends)
}

// balance adds the elements of a port with several backends, and returns the chain that they need.
func (w *portForwardWriter) balance(f inetFamily, p datapath.PortForward) picker {
	key := string(portKey(p.At, p))
	id := f.ports + key
	group := w.t.groups[id] // the first of two equal ports takes precedence
	if prev := w.reusable[id]; group == nil && prev != nil && prev.port.Equal(p) {
		group = prev
	}

	if group == nil {
		to := activeBackends(p, f.is4())
		pick := picker{byClient: p.ByClient, backends: len(to)}
		all := []namedElement{{set: f.ports, key: key, chain: pick.chain(f)}}
		for i, b := range to {
			all = append(all, namedElement{
				set: f.backends, key: string(binary.NativeEndian.AppendUint32([]byte(key), uint32(i))),
				data: string(encodeBackend(b)),
			})
		}
		group = newGroup(all...)
		group.port = p
		group.port.To = slices.Clone(p.To)
	}

	w.t.groups[id] = group
	return picker{byClient: group.port.ByClient, backends: len(group.elements) - 1}
}

// addPickers adds the chains that pick a backend.
func (w *portForwardWriter) addPickers(f inetFamily, pickers map[picker]bool) {
	byChain := func(a, b picker) int { return strings.Compare(a.chain(f), b.chain(f)) }
	for _, p := range slices.SortedFunc(maps.Keys(pickers), byChain) {
		index := f.nextReg + 2
		w.t.addChain(p.chain(f), slices.Concat(familyIs(f.proto), f.loadAddrPort(),
			f.pickBackend(p, index), throughMark([]uint32{index}), f.dnat(f.backends)))
	}
}

// countActive returns the number of backends of one family that get new flows, and one of them.
func countActive(p datapath.PortForward, v4 bool) (one netip.AddrPort, n int) {
	for _, b := range p.To {
		if !b.Draining && b.At.Addr().Is4() == v4 {
			one, n = b.At, n+1
		}
	}
	return one, n
}

// activeBackends returns the backends of one family from which pickBackend chooses for a new flow.
func activeBackends(p datapath.PortForward, v4 bool) []netip.AddrPort {
	to := slices.DeleteFunc(slices.Clone(p.To), func(b datapath.Backend) bool {
		return b.Draining || b.At.Addr().Is4() != v4
	})
	if p.ByClient && len(to) > 1 {
		return datapath.AffinityList(to)
	}
	return datapath.Weighted(to)
}

// pickBackend loads the index of a backend into a register, either at random or by hashing the
// client's address.
func (f inetFamily) pickBackend(p picker, register uint32) []expr.Any {
	n := uint32(p.backends)
	if !p.byClient {
		return []expr.Any{&expr.Numgen{Register: register, Modulus: n, Type: unix.NFT_NG_RANDOM}}
	}

	const seed = 0x68656464      // the same on all nodes
	const spare = unix.NFT_REG_4 // no key reaches it
	return []expr.Any{
		&expr.Payload{DestRegister: spare, Base: atNetwork, Offset: f.srcOffset(), Len: f.addrLen},
		&expr.Hash{
			SourceRegister: spare, DestRegister: register, Length: f.addrLen, Modulus: n, Seed: seed,
			Type: expr.HashTypeJenkins,
		},
	}
}
