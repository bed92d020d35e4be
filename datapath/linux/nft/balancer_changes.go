package nft

import (
	"errors"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// maxElementsPerMessage keeps a list of set elements within the 64 KiB limit of a netlink
// attribute.
const maxElementsPerMessage = 500

// frontWriter collects the changes to a balancer's sets.
type frontWriter struct {
	deleted, added map[string][]setElement // by set
	spreads        map[string]spreadSpec   // the chains that new elements refer to
}

// spreadSpec describes a chain that picks one of a number of backends.
type spreadSpec struct {
	family   inetFamily
	backends int
}

func newFrontWriter() *frontWriter {
	return &frontWriter{
		map[string][]setElement{}, map[string][]setElement{}, map[string]spreadSpec{},
	}
}

// change collects the changes to one VIP.
func (w *frontWriter) change(c datapath.VIPChange) {
	fronts := c.Now.Fronts()
	for _, f := range c.Was.Fronts() {
		if _, stays := c.Now.At(f); !stays {
			fronts = append(fronts, f)
		}
	}
	for _, f := range fronts {
		was, before := c.Was.At(f)
		now, after := c.Now.At(f)
		w.changeFront(f, before, was.BackendsFor(f), after, now.BackendsFor(f))
	}
	for _, a := range c.Was.Addresses() {
		if !c.Now.Has(a) {
			put(w.deleted, familyOf(a).vips, setElement{key: a.AsSlice()})
		}
	}
	for _, a := range c.Now.Addresses() {
		if !c.Was.Has(a) {
			put(w.added, familyOf(a).vips, setElement{key: a.AsSlice()})
		}
	}
}

func put(to map[string][]setElement, set string, e setElement) { to[set] = append(to[set], e) }

// changeFront collects the changes to one front. before and after say whether it exists in the old
// and the new state.
func (w *frontWriter) changeFront(
	f datapath.Front, before bool, was []netip.AddrPort, after bool, now []netip.AddrPort,
) {
	in := familyOf(f.Addr)
	for i := range max(len(was), len(now)) {
		if i < len(was) && i < len(now) && was[i] == now[i] {
			continue
		}
		if i < len(was) {
			put(w.deleted, in.backends, setElement{key: slotKey(f, i)})
		}
		if i < len(now) {
			put(w.added, in.backends, setElement{key: slotKey(f, i), data: target(now[i])})
		}
	}
	if before && after && len(was) == len(now) {
		return
	}
	if before {
		put(w.deleted, in.ports, setElement{key: frontKey(f)})
	}
	if after {
		chain := backendChain(in, len(now))
		put(w.added, in.ports, setElement{key: frontKey(f), chain: chain})
		if len(now) > 0 {
			w.spreads[chain] = spreadSpec{in, len(now)}
		}
	}
}

// messages returns the messages of the transaction, omitting chains that already exist. Deletions
// come first, because most of them make way for an element with the same key.
func (w *frontWriter) messages(
	there func(chain string) (bool, error),
) (all []*netlink.Message, err error) {
	for name, s := range w.spreads {
		is, err := there(name)
		if err != nil {
			return nil, err
		}
		if is {
			continue
		}
		all = append(all, newChain(name))
		for _, r := range spreadRules(s.family, s.backends) {
			rule, err := newRule(name, r.exprs, r.comment)
			if err != nil {
				return nil, err
			}
			all = append(all, rule)
		}
	}
	t := table{name: balancerTable}
	return slices.Concat(all, t.elementMessages(unix.NFT_MSG_DELSETELEM, w.deleted),
		t.elementMessages(unix.NFT_MSG_NEWSETELEM, w.added)), nil
}

// hasChain reports whether the balancer's table has a chain.
func (b *Balancer) hasChain(name string) (bool, error) {
	err := b.c.Get(inet(unix.NFT_MSG_GETCHAIN, 0).Str(unix.NFTA_CHAIN_NAME, name), func([]byte) {})
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, explainNFT(err)
}
