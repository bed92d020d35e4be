package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Traffic returns the number of flows that a namespace's rules have sent to each backend of vips.
func (t *Tables) Traffic(ns datapath.NS, vips []*datapath.VIP) ([]datapath.Traffic, error) {
	b, err := t.OpenBalancer(ns)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	type backend struct {
		service string
		addr    netip.Addr
	}
	services, all := map[netip.Addr]string{}, []datapath.Traffic{}
	for _, v := range vips {
		for _, a := range v.Addrs {
			services[a] = v.Service
		}
	}
	for _, f := range families {
		sums := map[backend]uint64{}
		err := b.c.Dump(balancerMessage(unix.NFT_MSG_GETSETELEM, 0).Str(unix.NFTA_SET_ELEM_LIST_SET,
			f.backends), func() { clear(sums) }, func(m []byte) {
			if len(m) <= netlink.NetfilterSize {
				return
			}
			for _, e := range netlink.Attributes(
				netlink.Attribute(m[netlink.NetfilterSize:], unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
				frontend, _, keyOK := parseSlotKey(f,
					netlink.Attribute(netlink.Attribute(e, unix.NFTA_SET_ELEM_KEY),
						unix.NFTA_DATA_VALUE))
				to, valueOK := parseBackend(f, netlink.Attribute(
					netlink.Attribute(e, unix.NFTA_SET_ELEM_DATA), unix.NFTA_DATA_VALUE))
				if service := services[frontend.Addr]; keyOK && valueOK && service != "" {
					sums[backend{service, to.Addr()}] += elementPackets(e)
				}
			}
		})
		if errors.Is(err, unix.ENOENT) { // the table does not exist yet
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("failed to read the service counters in %s: %w", ns, err)
		}
		for b, n := range sums {
			all = append(all, datapath.Traffic{Service: b.service, Backend: b.addr, Flows: n})
		}
	}
	return all, nil
}

// elementPackets returns the packet counter of a set element.
func elementPackets(element []byte) uint64 {
	counter := netlink.Attribute(netlink.Attribute(element, unix.NFTA_SET_ELEM_EXPR),
		unix.NFTA_EXPR_DATA)
	if n := netlink.Attribute(counter, unix.NFTA_COUNTER_PACKETS); len(n) == 8 {
		return binary.BigEndian.Uint64(n)
	}
	return 0
}
