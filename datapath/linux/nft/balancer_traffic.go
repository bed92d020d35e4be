package nft

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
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
	services := map[netip.Addr]string{}
	for _, v := range vips {
		for _, a := range v.Addrs {
			services[a] = v.Service
		}
	}

	all := []datapath.Traffic{}
	for _, f := range families {
		elements, err := b.conn.listElements(balancerTable, f.backends)
		if errors.Is(err, unix.ENOENT) { // the table does not exist yet
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("failed to read the service counters in %s: %w", ns, err)
		}

		sums := map[backend]uint64{}
		for _, e := range elements {
			frontend, _, keyOK := parseSlotKey(f, keyOf(e))
			to, valueOK := parseBackend(f, []byte(parseElement(f.backends, e).data))
			if service := services[frontend.Addr]; keyOK && valueOK && service != "" {
				sums[backend{service, to.Addr()}] += packetsOf(e)
			}
		}
		for b, n := range sums {
			all = append(all, datapath.Traffic{Service: b.service, Backend: b.addr, Flows: n})
		}
	}
	return all, nil
}
