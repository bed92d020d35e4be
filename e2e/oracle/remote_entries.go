//go:build linux

package oracle

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Remote is an endpoint on another node.
type Remote struct {
	MAC  string
	IPs  []netip.Addr
	VTEP netip.Addr
}

// CheckRemotes returns the differences between endpoints and a host's FDB and neighbour entries in a
// network. It ignores the entries whose MAC address lacks a prefix.
func CheckRemotes(h *lab.Host, network, macPrefix string, endpoints []Remote) (differences []string, err error) {
	path := h.Path("/run/netns/" + namespaceOf(network))
	fdb, err := readFDB(path)
	if err != nil {
		return nil, fmt.Errorf("%s: failed to read the FDB: %w", h.Name(), err)
	}
	neighbours, err := readNeighbours(path)
	if err != nil {
		return nil, fmt.Errorf("%s: failed to read the neighbours: %w", h.Name(), err)
	}
	got := slices.DeleteFunc(append(fdb, neighbours...), func(line string) bool {
		return !strings.HasPrefix(line, macPrefix)
	})

	var want []string
	for _, e := range endpoints {
		want = append(want, e.MAC+" by vxlan0", e.MAC+" to "+e.VTEP.String())
		for _, ip := range e.IPs {
			want = append(want, e.MAC+" has "+ip.String())
		}
	}
	return compare(h.Name(), want, got), nil
}

// readNeighbours returns one line for each neighbour entry in a namespace, except link-local ones.
func readNeighbours(path string) (lines []string, err error) {
	err = inNetlink(path, func(fd int) error {
		return dump(fd, unix.RTM_GETNEIGH, unix.AF_UNSPEC, unix.SizeofNdMsg, func(m []byte) {
			attrs := attributes(m[unix.SizeofNdMsg:])
			if ip, ok := netip.AddrFromSlice(attrs[unix.NDA_DST]); ok && !ip.IsLinkLocalUnicast() {
				lines = append(lines, net.HardwareAddr(attrs[unix.NDA_LLADDR]).String()+" has "+ip.String())
			}
		})
	})
	return lines, err
}
