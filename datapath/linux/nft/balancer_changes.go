package nft

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// changeWriter collects the changes to a balancer's sets.
type changeWriter struct {
	deleted, added map[string][]setElement    // by set
	pickChains     map[string]pickSpec        // the chains that new elements refer to
	replaced       map[string]datapath.Target // the deleted backends, by key, unless they had no flows
}

// pickSpec describes a chain that picks one of a number of backends.
type pickSpec struct {
	family   inetFamily
	backends int
}

func newChangeWriter() *changeWriter {
	return &changeWriter{
		deleted:    map[string][]setElement{},
		added:      map[string][]setElement{},
		pickChains: map[string]pickSpec{},
		replaced:   map[string]datapath.Target{},
	}
}

// change collects the changes to one VIP.
func (w *changeWriter) change(c datapath.VIPChange) {
	frontends := c.New.Frontends()
	for _, f := range c.Old.Frontends() {
		if _, stays := c.New.PortFor(f); !stays {
			frontends = append(frontends, f)
		}
	}
	for _, f := range frontends {
		prev, existed := c.Old.PortFor(f)
		next, exists := c.New.PortFor(f)
		w.changeFrontend(f, existed, prev.BackendsFor(f), exists, next.BackendsFor(f))
	}

	for _, a := range c.Old.Addresses() {
		if !c.New.Has(a) {
			appendElement(w.deleted, familyOf(a).vips, setElement{key: a.AsSlice()})
		}
	}
	for _, a := range c.New.Addresses() {
		if !c.Old.Has(a) {
			appendElement(w.added, familyOf(a).vips, setElement{key: a.AsSlice()})
		}
	}
}

// changeFrontend collects the changes to one frontend. existed and exists say whether the old and the
// new state have it.
func (w *changeWriter) changeFrontend(
	f datapath.Frontend, existed bool, prev []netip.AddrPort, exists bool, next []netip.AddrPort,
) {
	family := familyOf(f.Addr)
	for i := range max(len(prev), len(next)) {
		if i < len(prev) && i < len(next) && prev[i] == next[i] {
			continue
		}
		if i < len(prev) {
			appendElement(w.deleted, family.backends, setElement{key: slotKey(f, i)})
			w.replaced[string(slotKey(f, i))] = datapath.Target{Frontend: f, Backend: prev[i]}
		}
		if i < len(next) {
			appendElement(w.added, family.backends, setElement{key: slotKey(f, i), data: encodeBackend(next[i])})
		}
	}

	if existed && exists && len(prev) == len(next) {
		return
	}
	if existed {
		appendElement(w.deleted, family.ports, setElement{key: frontendKey(f)})
	}
	if exists {
		chain := backendChain(family, len(next))
		appendElement(w.added, family.ports, setElement{key: frontendKey(f), chain: chain})
		if len(next) > 0 {
			w.pickChains[chain] = pickSpec{family: family, backends: len(next)}
		}
	}
}

// messages returns the messages of the transaction, omitting chains that already exist. Deletions
// come first, because most of them are replaced by an element with the same key.
func (w *changeWriter) messages(
	exists func(name string) (bool, error),
) (all []*netlink.Message, err error) {
	for name, s := range w.pickChains {
		found, err := exists(name)
		if err != nil {
			return nil, err
		}
		if found {
			continue
		}

		rules, err := balancerRuleMessages(pickRules(s.family, s.backends, balancerVersion()))
		if err != nil {
			return nil, err
		}
		all = append(all, balancerTable.chainMessage(chain{name: name}))
		all = append(all, rules...)
	}

	deletions := balancerTable.elementMessages(unix.NFT_MSG_DELSETELEM, w.deleted)
	if w.countDeleted() <= maxEchoes {
		for _, m := range deletions {
			m.Echo()
		}
	}
	return slices.Concat(all, deletions, balancerTable.elementMessages(unix.NFT_MSG_NEWSETELEM, w.added)), nil
}

// maxEchoes is the number of elements whose notifications leave room for the acknowledgment in a socket's
// default buffer.
const maxEchoes = 256

func (w *changeWriter) countDeleted() (n int) {
	for _, elements := range w.deleted {
		n += len(elements)
	}
	return n
}

// noteDeletion takes the echo of a deletion, which has the elements' final counters. A counter that was read
// before the transaction could miss a flow.
func (w *changeWriter) noteDeletion(echo []byte) {
	if len(echo) < netlink.NetfilterSize {
		return
	}
	elements := netlink.Attribute(echo[netlink.NetfilterSize:], unix.NFTA_SET_ELEM_LIST_ELEMENTS)
	for _, e := range netlink.Attributes(elements) {
		if hasCounter := netlink.Attribute(e, unix.NFTA_SET_ELEM_EXPR) != nil; hasCounter && packetsOf(e) == 0 {
			delete(w.replaced, string(keyOf(e)))
		}
	}
}

// hasChain reports whether the balancer's table has a chain.
func (b *Balancer) hasChain(name string) (bool, error) {
	attrs, err := b.conn.lookUp(balancerTable.message(unix.NFT_MSG_GETCHAIN, 0).Str(unix.NFTA_CHAIN_NAME, name))
	return attrs != nil, explainUnsupported(err)
}
