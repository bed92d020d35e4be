package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// balancerState is the observed state of a balancer's table.
type balancerState struct {
	exists    bool                // the table exists
	ours      bool                // it has a rule that heddle wrote
	malformed bool                // it has a malformed element, or lacks a set
	hooked    int                 // base chains with the correct hook
	rules     map[string][]string // comments, by chain
	frontends map[datapath.Frontend]int
	slots     map[datapath.Frontend]map[int]netip.AddrPort
	vips      map[netip.Addr]bool
}

// readBalancer reads the table, which may be missing.
func (c *Conn) readBalancer() (*balancerState, error) {
	t := &balancerState{
		rules: map[string][]string{}, frontends: map[datapath.Frontend]int{},
		slots: map[datapath.Frontend]map[int]netip.AddrPort{}, vips: map[netip.Addr]bool{},
	}
	err := c.Get(balancerMessage(unix.NFT_MSG_GETTABLE, 0), func([]byte) {})
	if errors.Is(err, unix.ENOENT) {
		return t, nil
	}
	if err != nil {
		return nil, explainUnsupported(err)
	}
	t.exists = true
	list := func(m *netlink.Message, handle func(b []byte)) error {
		err := c.Dump(m, func() {}, func(b []byte) {
			if len(b) > netlink.NetfilterSize && netlink.Text(
				netlink.Attribute(b[netlink.NetfilterSize:],
					unix.NFTA_TABLE_NAME)) == balancerTable {
				handle(b[netlink.NetfilterSize:])
			}
		})
		if errors.Is(err, unix.ENOENT) { // a set is missing
			t.malformed, err = true, nil
		}
		return err
	}
	if err := list(balancerMessage(unix.NFT_MSG_GETCHAIN, 0), t.addChain); err != nil {
		return nil, err
	}
	if err := list(balancerMessage(unix.NFT_MSG_GETRULE, 0), t.addRule); err != nil {
		return nil, err
	}
	for _, f := range families {
		for set, add := range map[string]func(f inetFamily, key, data []byte) bool{
			f.ports: t.addFrontend, f.backends: t.addSlot, f.vips: t.addVIP,
		} {
			err := list(balancerMessage(unix.NFT_MSG_GETSETELEM, 0).Str(unix.NFTA_SET_ELEM_LIST_SET, set),
				func(b []byte) {
					for _, e := range netlink.Attributes(
						netlink.Attribute(b, unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
						key := netlink.Attribute(netlink.Attribute(e, unix.NFTA_SET_ELEM_KEY),
							unix.NFTA_DATA_VALUE)
						t.malformed = !add(f, key, netlink.Attribute(e, unix.NFTA_SET_ELEM_DATA)) ||
							t.malformed
					}
				})
			if err != nil {
				return nil, fmt.Errorf("failed to list set %s: %w", set, err)
			}
		}
	}
	return t, nil
}

// foreign reports whether the table has rules, but none that heddle wrote.
func (t *balancerState) foreign() bool {
	rules := 0
	for _, list := range t.rules {
		rules += len(list)
	}
	return rules > 0 && !t.ours
}

func (t *balancerState) addChain(b []byte) {
	name, hook := netlink.Text(netlink.Attribute(b, unix.NFTA_CHAIN_NAME)),
		netlink.Attribute(b, unix.NFTA_CHAIN_HOOK)
	t.rules[name] = nil
	for _, h := range balancerHooks {
		if name == h.chain && netlink.Text(netlink.Attribute(b, unix.NFTA_CHAIN_TYPE)) == "nat" &&
			netlink.BE32(netlink.Attribute(hook, unix.NFTA_HOOK_HOOKNUM)) == h.hook &&
			netlink.BE32(netlink.Attribute(hook, unix.NFTA_HOOK_PRIORITY)) == balancerPriority {
			t.hooked++
		}
	}
}

func (t *balancerState) addRule(b []byte) {
	chain := netlink.Text(netlink.Attribute(b, unix.NFTA_RULE_CHAIN))
	comment, _ := userdata.GetString(netlink.Attribute(b, unix.NFTA_RULE_USERDATA),
		userdata.TypeComment)
	t.rules[chain] = append(t.rules[chain], comment)
	t.ours = t.ours || strings.HasPrefix(comment, "heddle ")
}

func (t *balancerState) addFrontend(f inetFamily, key, data []byte) bool {
	verdict := netlink.Attribute(data, unix.NFTA_DATA_VERDICT)
	frontend, ok := parseFrontendKey(f, key)
	n, known := parseBackendChain(f, netlink.Text(netlink.Attribute(verdict, unix.NFTA_VERDICT_CHAIN)))
	t.frontends[frontend] = n
	return ok && known && netlink.BE32(
		netlink.Attribute(verdict, unix.NFTA_VERDICT_CODE)) == verdictGoto
}

func (t *balancerState) addSlot(f inetFamily, key, data []byte) bool {
	frontend, n, ok := parseSlotKey(f, key)
	backend, known := parseBackend(f, netlink.Attribute(data, unix.NFTA_DATA_VALUE))
	if t.slots[frontend] == nil {
		t.slots[frontend] = map[int]netip.AddrPort{}
	}
	t.slots[frontend][n] = backend
	return ok && known
}

func (t *balancerState) addVIP(_ inetFamily, key, _ []byte) bool {
	a, ok := netip.AddrFromSlice(key)
	t.vips[a] = true
	return ok
}

// compare fills in s with the installed VIPs. Anything that heddle would not have written, such as
// a backend without a port, marks the whole table as damaged.
func (t *balancerState) compare(want []*datapath.VIP, s *datapath.BalancerState) {
	s.Exists, s.Intact = t.exists, t.isIntact()
	byAddr := map[netip.Addr][]datapath.Frontend{}
	for f := range t.frontends {
		byAddr[f.Addr] = append(byAddr[f.Addr], f)
	}
	for _, v := range want {
		was, ok := t.vipAt(v.Service, v.Addrs, byAddr)
		s.Intact = s.Intact && ok
		switch {
		case !s.Intact:
		case sameVIP(v, was):
			s.VIPs = append(s.VIPs, v)
		case was != nil:
			s.VIPs = append(s.VIPs, was)
		}
		for _, a := range v.Addrs {
			delete(t.vips, a)
		}
	}
	for a := range t.vips {
		was, _ := t.vipAt("surplus "+a.String(), []netip.Addr{a}, byAddr)
		s.VIPs = append(s.VIPs, was)
	}
	if !s.Intact {
		s.VIPs = nil
	}
	slices.SortFunc(s.VIPs, func(a, b *datapath.VIP) int {
		return strings.Compare(a.Service, b.Service)
	})
}

// isIntact reports whether all chains are as heddle writes them, and each frontend has its VIP and
// all of its backends.
func (t *balancerState) isIntact() bool {
	want := map[string][]string{balancerChain: nil, rejectChain: nil}
	for _, r := range sharedRules() {
		want[r.chain] = append(want[r.chain], r.comment)
	}
	for chain, comments := range t.rules {
		expected, shared := want[chain]
		if !shared {
			expected = pickComments(chain)
		}
		if !slices.Equal(comments, expected) {
			return false
		}
		delete(want, chain)
	}
	if len(want) > 0 || t.hooked < len(balancerHooks) || t.malformed {
		return false
	}
	backends := 0
	for f, n := range t.frontends {
		if _, exists := t.rules[backendChain(familyOf(f.Addr), n)]; !exists || !t.vips[f.Addr] ||
			len(t.slots[f]) != n {
			return false
		}
		for i := range n {
			if _, exists := t.slots[f][i]; !exists {
				return false
			}
		}
		backends += n
	}
	for _, s := range t.slots {
		backends -= len(s)
	}
	return backends == 0
}

// vipAt returns the VIP that is installed at addrs, or nil. All addresses of a service must have
// the same ports; ok is false if they do not.
func (t *balancerState) vipAt(
	service string, addrs []netip.Addr, byAddr map[netip.Addr][]datapath.Frontend,
) (v *datapath.VIP, ok bool) {
	v = &datapath.VIP{Service: service}
	for _, a := range addrs {
		if t.vips[a] {
			v.Addrs = append(v.Addrs, a)
		}
	}
	if len(v.Addrs) == 0 {
		return nil, true
	}
	for _, f := range byAddr[v.Addrs[0]] {
		v.Ports = append(v.Ports, datapath.VIPPort{Proto: f.Proto, Port: f.Port})
	}
	for _, a := range v.Addrs {
		if len(byAddr[a]) != len(v.Ports) {
			return nil, false
		}
		for i := range v.Ports {
			p := &v.Ports[i]
			f := datapath.Frontend{Addr: a, Proto: p.Proto, Port: p.Port}
			n, exists := t.frontends[f]
			if !exists {
				return nil, false
			}
			for slot := range n {
				p.Backends = append(p.Backends, t.slots[f][slot])
			}
		}
	}
	return datapath.NewVIP(service, v.Addrs, v.Ports), true
}

// sameVIP reports whether the installed VIP was has exactly the addresses, ports and backends of v.
func sameVIP(v, was *datapath.VIP) bool {
	if was == nil || len(was.Addrs) != len(v.Addrs) || len(was.Ports) != len(v.Ports) {
		return false
	}
	for _, f := range v.Frontends() {
		p, _ := v.PortFor(f)
		installed, exists := was.PortFor(f)
		if !exists || !slices.Equal(installed.BackendsFor(f), p.BackendsFor(f)) {
			return false
		}
	}
	return true
}
