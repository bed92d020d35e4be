// Package ruleset evaluates third-party nftables rules, including those of iptables-nft, ufw and
// firewalld. It runs them on a packet of which only some bits are known, and follows every path that
// such a packet may take. That answers two questions, the first for the fast path and the second for
// `heddle doctor`:
//
//   - Do the rules certainly accept a flow of VXLAN packets, with no effect other than on anonymous
//     counters? Only such a flow may bypass them. See [Ruleset].
//   - Do they certainly drop traffic that heddle needs, and which command fixes that? See [Firewall].
//
// Read and ReadFirewall copy the rules from the kernel. Everything else is a pure function. See
// docs/dev/decisions/0053-the-bypass-evaluates-the-firewall.md.
package ruleset

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/shell"
)

// familyNames holds the families that see IP packets, as nft(8) names them.
var familyNames = map[byte]string{
	unix.NFPROTO_IPV4:   "ip",
	unix.NFPROTO_IPV6:   "ip6",
	unix.NFPROTO_INET:   "inet",
	unix.NFPROTO_NETDEV: "netdev",
	unix.NFPROTO_BRIDGE: "bridge",
}

type table struct {
	family byte
	name   string
	// chains has a key for every chain. The value is nil unless a base chain that was read leads to it.
	chains map[string]*chain
}

func (t *table) hasChain(name string) bool {
	_, ok := t.chains[name]
	return ok
}

type chain struct {
	table *table
	name  string
	rules []*rule
}

// String returns the chain's family, table and name, as in nft(8).
func (c *chain) String() string {
	return familyNames[c.table.family] + " " + c.table.name + " " + c.name
}

// words is String for a command.
func (c *chain) words() shell.Raw {
	return shell.Words(familyNames[c.table.family], c.table.name, c.name)
}

type rule struct {
	chain       *chain
	number      int // its position in the chain, from 1
	handle      uint64
	expressions []expression
}

// base is a chain that is attached to a hook.
type base struct {
	*chain
	hook          hook
	priority      int32
	dropsByPolicy bool
	devices       []string // nil for all
}

// hook is a netfilter hook. The first five have the kernel's numbers.
type hook int

const (
	prerouting hook = iota
	input
	forward
	output
	postrouting
	ingress
	egress
)

// direction is the way in which a packet passes the host.
type direction int

const (
	incoming direction = iota
	outgoing
	forwarded
)

func (b base) direction() direction {
	switch b.hook {
	case ingress, prerouting, input:
		return incoming
	case forward:
		return forwarded
	}
	return outgoing
}

// Priorities in the prerouting and output hooks.
const (
	priorityRaw       = -300 // of heddle's notrack rules
	priorityConntrack = -200
)

// runsAfter reports whether a packet reaches b after it has passed a priority of the prerouting or
// output hook. It reports false for chains that work on frames, whose order is not modeled.
func (b base) runsAfter(priority int32) bool {
	switch {
	case b.hook == ingress || b.hook == egress || b.table.family == unix.NFPROTO_BRIDGE:
		return false
	case b.hook == prerouting || b.hook == output:
		return b.priority > priority
	}
	return true
}

// seesFamily reports whether packets of an IP version pass b.
func (b base) seesFamily(family byte) bool {
	hasOneVersion := b.table.family == unix.NFPROTO_IPV4 || b.table.family == unix.NFPROTO_IPV6
	return !hasOneVersion || b.table.family == family
}

// seesDevice reports whether the packets of an interface pass b.
func (b base) seesDevice(name string) bool {
	return b.devices == nil || slices.Contains(b.devices, name)
}
