package nft

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// standbyPort stands in for a gateway's port 53, which is exempt from connection tracking and so from NAT.
const standbyPort = 53053

// StandbyResolver is the DNS server that gets a workload's queries while nothing listens on its gateway.
// All addresses are IPv4.
type StandbyResolver struct {
	Client, Gateway, Server netip.Addr
	Corrections             []Correction
}

// SetStandbyResolvers replaces the standby resolvers in a network's namespace.
func (t *Tables) SetStandbyResolvers(ns datapath.NS, all []StandbyResolver) error {
	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	defer t.ownPorts.remember(c.id)

	if _, err := c.install(standbyTable(all)); err != nil {
		return fmt.Errorf("failed to update the standby resolvers in %s: %w", ns, err)
	}
	return nil
}

// standbyTable returns rules that decide for each packet, so a client that keeps its socket returns to
// any later daemon at once. As nft would print them, and the same for tcp:
//
//	chain queries { type filter hook prerouting priority raw - 1; udp dport 53 goto divert }
//	chain divert {
//		socket transparent <= 1 accept  # any socket
//		ip saddr CLIENT ip daddr GATEWAY udp dport set 53053
//	}
//	chain diverted { type nat hook prerouting priority dstnat - 1; udp dport 53053 goto translate }
//	chain translate { ip saddr CLIENT ip daddr GATEWAY meta l4proto udp dnat ip to SERVER:53 }
//	chain replies { type filter hook postrouting priority srcnat + 1; udp sport 53053 goto restore }
//	chain restore { ct direction reply ip saddr GATEWAY ip daddr CLIENT udp sport set 53 }
func standbyTable(all []StandbyResolver) *table {
	t := newTable(redirectTable)
	if len(all) == 0 {
		return t
	}

	hasSocket := []expr.Any{
		&expr.Socket{Key: expr.SocketKeyTransparent, Register: 1},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: []byte{1}},
	}
	divert := [][]expr.Any{acceptIf(hasSocket)}
	var queries, diverted, translate, replies, restore [][]expr.Any
	for _, proto := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		hasPort := func(offset uint32, port uint16) []expr.Any {
			return slices.Concat(protocolIs(proto), payloadIs(atTransport, offset, bigEndian(port)))
		}
		queries = append(queries, slices.Concat(hasPort(dstPortOffset, dnsPort), goTo("divert")))
		diverted = append(diverted, slices.Concat(hasPort(dstPortOffset, standbyPort), goTo("translate")))
		replies = append(replies, slices.Concat(hasPort(srcPortOffset, standbyPort), goTo("restore")))

		for _, s := range all {
			fromClient, toClient := isBetween(s.Client, s.Gateway, proto), isBetween(s.Gateway, s.Client, proto)
			divert = append(divert, slices.Concat(fromClient, setPort(proto, dstPortOffset, standbyPort)))
			translate = append(translate, slices.Concat(fromClient, translateDestination(s.Server, dnsPort)))
			restore = append(restore, slices.Concat(directionIs(expr.CtDirReply), toClient, setPort(proto, srcPortOffset, dnsPort)))
		}
	}

	t.addChain("divert", divert...)
	t.addChain("translate", translate...)
	t.addChain("restore", restore...)
	t.chains = append(t.chains,
		filterChain("queries", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw-1, queries...),
		natChain("diverted", nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest-1, diverted...),
		filterChain("replies", nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource+1, replies...))
	t.correctStandbyReplies(all)
	return t
}

// correctStandbyReplies applies each client's corrections. Clients with the same ones share their chains.
func (t *table) correctStandbyReplies(all []StandbyResolver) {
	var rules [][]expr.Any
	chains := map[string]string{}
	for _, s := range all {
		if len(s.Corrections) == 0 {
			continue
		}
		key := fmt.Sprint(s.Corrections)
		if chains[key] == "" {
			chains[key] = fmt.Sprint("correct", len(chains))
			t.addCorrections(chains[key], s.Corrections)
		}

		for _, proto := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			rules = append(rules, slices.Concat(isBetween(s.Gateway, s.Client, proto), goTo(chains[key])))
		}
	}
	if len(rules) == 0 {
		return
	}

	t.addChain("clients", rules...)
	t.chains = append(t.chains, filterChain("answers", nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource+2,
		slices.Concat(wasForPort(expr.CtDirOriginal, unix.IPPROTO_UDP, standbyPort), goTo("clients")),
		slices.Concat(wasForPort(expr.CtDirOriginal, unix.IPPROTO_TCP, standbyPort), goTo("clients"))))
}

func isBetween(from, to netip.Addr, proto byte) []expr.Any {
	return slices.Concat(
		sourceIn(netip.PrefixFrom(from, from.BitLen())),
		payloadIs(atNetwork, familyOf(to).dstOffset, to.AsSlice()), protocolIs(proto))
}
