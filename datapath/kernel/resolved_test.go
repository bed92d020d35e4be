package kernel

import (
	"errors"
	"io/fs"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

func TestPolicyResolvedAddresses(t *testing.T) {
	l := newPolicyLab(t, false, 2, 1)
	client := l.workloads[0]
	change := func(timeout time.Duration, renew bool, addrs ...netip.Addr) error {
		var all []datapath.ResolvedChange
		for _, a := range addrs {
			key := datapath.ResolvedKey{Client: datapath.MAC(client.endpoint.MAC), Addr: a, Name: datapath.NameID("example.org")}
			all = append(all, datapath.ResolvedChange{ResolvedKey: key, Timeout: timeout, Renew: renew})
		}
		return l.nodes[0].ChangeResolved(l.ns(), all)
	}
	elements := func() (n int) {
		for _, set := range []string{datapath.PolicyResolved4, datapath.PolicyResolved6} {
			n += strings.Count(l.nft(t, 0, "list", "set", "inet", datapath.PolicyRoutedTable, set), client.endpoint.MAC.String())
		}
		return n
	}
	many := []netip.Addr{netip.MustParseAddr("2001:db8::")}
	for range 299 {
		many = append(many, many[len(many)-1].Next())
	}
	if err := change(time.Hour, true, many...); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a policy: got %v, want that the table does not exist", err)
	}

	l.apply(t, allow(t, "* dns:example.org 80/tcp"))
	site := l.outside.addrs[:]
	must(t, change(time.Hour, true, site...))
	must(t, change(time.Hour, false, site...))
	check(t, try(client, l.outside, true, 80, "tcp"), try(client, l.outside, false, 5432, "tcp"))

	must(t, change(time.Hour, true, many...))
	// A listing may repeat elements while the kernel resizes the set.
	waitFor(t, "one element for each address", func() bool { return elements() == len(many)+len(site) })
	for range 2 { // deleting a missing element succeeds
		must(t, change(0, false, many...))
	}
	must(t, change(time.Second, true, site...))
	waitFor(t, "the renewed addresses expire", func() bool { return elements() == 0 })
	check(t, try(l.hosts[0], l.outside, true, 80, "tcp"), try(client, l.outside, false, 80, "tcp"))
}
