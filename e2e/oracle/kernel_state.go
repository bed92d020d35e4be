//go:build linux

package oracle

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// node is a cluster member as described by its own status.
type node struct {
	host *lab.Host
	cluster.Status
	live       map[string]cluster.Endpoint // the cluster's ready endpoints, by ID
	known      map[string]*node            // members with a running daemon, by ID
	namespaces map[string]namespace        // as read from its kernel
	multicast  map[string]bool             // by namespace; see readMulticast
}

// Expected is the expected kernel state, according to the endpoints' owners and the managers.
type Expected struct{ clusters [][]*node }

// CheckKernelState returns the differences between each member's kernel state and what the
// endpoints' owners and the managers report. It checks links, FDB entries (self and master) and
// neighbours in the networks' namespaces, and interfaces and addresses in the workloads'. Hosts
// without a running daemon are not checked, and their endpoints are taken from the managers.
func CheckKernelState(ctx context.Context, c *cluster.Cluster) (differences []string, err error) {
	t, differences, err := QueryExpected(ctx, c)
	if err != nil {
		return nil, err
	}
	more, err := t.Compare(ctx)
	return append(differences, more...), err
}

// QueryExpected queries the owners and the managers, and returns the expected state and any
// disagreements between them.
func QueryExpected(ctx context.Context, c *cluster.Cluster) (t Expected, differences []string, err error) {
	clusters := map[string][]*node{}
	for _, h := range c.Hosts() {
		if h.Daemon() == nil {
			continue
		}
		n := &node{host: h}
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &n.Status); err != nil {
			return t, nil, err
		}
		if n.Member {
			clusters[n.Cluster] = append(clusters[n.Cluster], n)
		}
	}
	for _, members := range clusters {
		rows, nodes, ok := listFromManagers(ctx, c, members)
		if ok { // skip nodes that were removed but have not left
			members = slices.DeleteFunc(members, func(n *node) bool { return !nodes[n.Node] })
		}
		live := map[string]cluster.Endpoint{} // by ID
		known := map[string]*node{}           // by ID
		var reported, listed []string
		for _, n := range members {
			known[n.Node] = n
			n.live, n.known = live, known
			// Endpoints of the host and none drivers have no interface.
			n.Endpoints = slices.DeleteFunc(n.Endpoints, func(e cluster.Endpoint) bool {
				return e.Interface == ""
			})
			for _, e := range n.Endpoints {
				if e.State != "ready" {
					continue
				}
				live[e.ID] = e
				if e.Scope == "cluster" {
					reported = append(reported, n.Name+"/"+e.Name+" in "+e.Network)
				}
			}
		}
		for _, e := range rows {
			switch {
			case known[e.NodeID] == nil:
				live[e.ID] = e // its daemon is not running
			case e.Scope == "cluster":
				listed = append(listed, e.Node+"/"+e.Name+" in "+e.Network)
			}
		}
		if ok {
			differences = append(differences,
				compare("the managers' list of endpoints", reported, listed)...)
		}
		t.clusters = append(t.clusters, members)
	}
	return t, differences, nil
}

// Compare reads the hosts' kernel state and returns how it differs from t.
func (t Expected) Compare(ctx context.Context) (differences []string, err error) {
	for _, members := range t.clusters {
		for _, n := range members {
			if n.namespaces, err = readNamespaces(ctx, n.host, n.Endpoints); err != nil {
				return nil, err
			}
			if err := n.readMulticast(ctx); err != nil {
				return nil, err
			}
		}
		for _, n := range members {
			differences = append(differences, compare(n.Name, n.expected(), n.observed())...)
		}
	}
	return differences, nil
}

// listFromManagers returns the endpoints and node IDs that the managers list. ok is false if they
// have no quorum, since they wait for one longer than this function's timeout.
func listFromManagers(
	ctx context.Context, c *cluster.Cluster, members []*node,
) (rows []cluster.Endpoint, nodes map[string]bool, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, n := range members {
		if n.Role != "manager" {
			continue
		}
		var list []cluster.Node
		if c.JSON(ctx, n.host, &rows, "endpoint", "ls", "--format", "json") != nil ||
			c.JSON(ctx, n.host, &list, "node", "ls", "--format", "json") != nil {
			return nil, nil, false
		}
		nodes = map[string]bool{}
		for _, r := range list {
			nodes[r.ID] = true
		}
		return rows, nodes, true
	}
	return nil, nil, false
}

func compare(where string, want, got []string) (differences []string) {
	slices.Sort(want)
	slices.Sort(got)
	for _, w := range want {
		if _, there := slices.BinarySearch(got, w); !there {
			differences = append(differences, where+" lacks: "+w)
		}
	}
	for _, g := range got {
		if _, there := slices.BinarySearch(want, g); !there {
			differences = append(differences, where+" should not have: "+g)
		}
	}
	return differences
}

// wireguardNS is the namespace that carries encrypted traffic. The addresses of its links are the
// nodes' inner tunnel addresses.
const wireguardNS = "heddle-wg"

// infrastructure lists the address ranges of uplinks and of the networks' own namespaces, which
// belong to no endpoint.
var infrastructure = []netip.Prefix{
	netip.MustParsePrefix("169.254.128.0/17"), netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("247.104.0.0/16"),
	netip.MustParsePrefix("fd68:6564:646c::/48"), netip.MustParsePrefix("fe80::fc00:0:0:0/72"),
}

func namespaceOf(network string) string { return "heddle-" + network[:12] }
func portOf(endpoint string) string     { return "ep-" + endpoint[:12] }

// networks returns the namespaces that the node's endpoints require, with their drivers. macvlan
// and ipvlan networks have none.
func (n *node) networks() map[string]string {
	all := map[string]string{}
	for _, e := range n.Endpoints {
		if e.State == "ready" && (e.Driver == "overlay" || e.Driver == "bridge") {
			all[namespaceOf(e.NetworkID)] = e.Driver
		}
	}
	return all
}

// expected returns one line for each object that the node's kernel should have.
func (n *node) expected() (lines []string) {
	networks := n.networks()
	for ns, driver := range networks {
		lines = append(lines, ns+": link br0 up")
		if driver == "overlay" {
			lines = append(lines, ns+": link vxlan0 up in br0")
		}
	}
	for _, e := range n.live {
		ns := namespaceOf(e.NetworkID)
		if e.NodeID == n.Node && !e.VM {
			lines = append(lines, fmt.Sprintf("%s: %s of %s is %s, up", e.Namespace, e.Interface,
				e.Name, e.MAC))
			for _, p := range prefixes(e) {
				lines = append(lines, fmt.Sprintf("%s: %s has %s", e.Namespace, e.Interface, p))
			}
		}
		if networks[ns] == "" || networks[ns] == "bridge" && e.NodeID != n.Node {
			continue
		}
		for _, p := range prefixes(e) {
			lines = append(lines, fmt.Sprintf("%s: neighbour %s is %s", ns, p.Addr(), e.MAC))
		}
		if e.NodeID != n.Node {
			vtep := "n/a"
			if owner := n.known[e.NodeID]; owner != nil {
				vtep = n.vtepOf(owner)
			}
			lines = append(lines, fmt.Sprintf("%s: %s by vxlan0 to %s", ns, e.MAC, vtep),
				fmt.Sprintf("%s: %s by vxlan0", ns, e.MAC))
			lines = append(lines, n.expectedMulticast(e, vtep)...)
			continue
		}
		if e.Bandwidth.Out.Rate != 0 {
			lines = append(lines, fmt.Sprintf("%s: link out%.12s up", ns, e.ID))
		}
		lines = append(lines, fmt.Sprintf("%s: %s by %s", ns, e.MAC, portOf(e.ID)),
			fmt.Sprintf("%s: link %s up in br0", ns, portOf(e.ID)))
	}
	return lines
}

// vtepOf returns the address to which n must send the VXLAN packets for another node.
func (n *node) vtepOf(other *node) string {
	if n.host.SharesCloud(other.host) {
		return other.host.Addr().String()
	}
	return other.DataPath
}

// observed returns the same lines for what the kernel has, ignoring remnants of lost endpoints.
func (n *node) observed() (lines []string) {
	lost := map[string]bool{} // by MAC
	for _, e := range n.Endpoints {
		lost[e.MAC] = lost[e.MAC] || e.State != "ready"
	}
	for ns := range n.networks() {
		lines = append(lines, n.namespaces[ns].links(ns, lost)...)
		lines = append(lines, n.entries(ns, lost)...)
	}
	for _, e := range n.Endpoints {
		if e.State == "ready" {
			lines = append(lines, n.interfaceOf(e)...)
		}
	}
	return lines
}

func (s namespace) links(ns string, lost map[string]bool) (lines []string) {
	for _, l := range s.Links {
		if l.Name == "lo" || l.Name == "uplink" || l.Name == "wg-uplink" || lost[s.macBehind(l.Name)] {
			continue
		}
		line := ns + ": link " + l.Name
		if slices.Contains(l.Flags, "UP") {
			line += " up"
		}
		if l.Master != "" {
			line += " in " + l.Master
		}
		lines = append(lines, line)
	}
	return lines
}

// entries returns a network's FDB and neighbour entries. A VTEP is shown as the node's data-path
// address, or as n/a if its daemon is not running.
func (n *node) entries(ns string, lost map[string]bool) (lines []string) {
	owner := map[string]string{} // node IDs by MAC
	for _, e := range n.live {
		if namespaceOf(e.NetworkID) == ns {
			owner[e.MAC] = e.NodeID
		}
	}
	routers := map[string]string{} // node IDs by router MAC
	for id := range n.known {
		routers[routerMAC(id)] = id
	}
	for _, e := range n.live { // includes nodes whose daemon is not running
		routers[routerMAC(e.NodeID)] = e.NodeID
	}
	for _, f := range n.namespaces[ns].FDB {
		// A participant has a router entry even if it has no workloads.
		if id := routers[f.MAC]; id != "" && f.State != "permanent" && !lost[f.MAC] {
			owner[f.MAC] = id
			if o := n.known[id]; o == nil || f.Dst == "" || f.Dst == n.vtepOf(o) ||
				o.namespaces[wireguardNS].has(f.Dst) {
				continue
			}
		}
		switch {
		case lost[f.MAC]:
		case f.MAC == floodMAC:
			lines = append(lines, fmt.Sprintf("%s: %s by %s to %s", ns, f.MAC, f.Dev, n.floodVTEP(f.Dst)))
		case f.Dst != "":
			if o := n.known[owner[f.MAC]]; o == nil && owner[f.MAC] != "" {
				f.Dst = "n/a"
			} else if o != nil && o.namespaces[wireguardNS].has(f.Dst) {
				f.Dst = n.vtepOf(o)
			}
			lines = append(lines, fmt.Sprintf("%s: %s by %s to %s", ns, f.MAC, f.Dev, f.Dst))
		case f.Master != "" && f.State != "permanent": // permanent entries are the ports' own MACs
			lines = append(lines, fmt.Sprintf("%s: %s by %s", ns, f.MAC, f.Dev))
		}
	}
	for _, g := range n.namespaces[ns].Neighbors {
		ip, _ := netip.ParseAddr(g.IP)
		if !lost[g.MAC] && !n.allowed(g.IP) &&
			!slices.ContainsFunc(infrastructure, func(p netip.Prefix) bool { return p.Contains(ip) }) {
			lines = append(lines, fmt.Sprintf("%s: neighbour %s is %s", ns, g.IP, g.MAC))
		}
	}
	return lines
}

// allowed reports whether some workload may assign itself the address. No listing shows which one
// has it.
func (n *node) allowed(ip string) bool {
	for _, o := range n.known {
		for _, e := range o.Endpoints {
			if e.Allow != nil && slices.ContainsFunc(e.Allow.Addresses, func(a netip.Addr) bool {
				return a.String() == ip
			}) {
				return true
			}
		}
	}
	return false
}

// routerMAC returns the MAC of a node's network namespaces, which is derived from its ID.
func routerMAC(id string) string {
	mac := "fe"
	for i := 0; i < 10; i += 2 {
		mac += ":" + id[i:i+2]
	}
	return mac
}

func (n *node) interfaceOf(e cluster.Endpoint) (lines []string) {
	for _, l := range n.namespaces[e.Namespace].Links {
		if l.Name != e.Interface {
			continue
		}
		line := fmt.Sprintf("%s: %s of %s is %s", e.Namespace, e.Interface, e.Name, l.MAC)
		if slices.Contains(l.Flags, "UP") {
			line += ", up"
		}
		lines = append(lines, line)
		for _, a := range l.Addrs {
			if a.Scope == "global" && !n.allowed(a.Local) {
				lines = append(lines, fmt.Sprintf("%s: %s has %s/%d", e.Namespace, e.Interface,
					a.Local, a.Bits))
			}
		}
	}
	return lines
}

func prefixes(e cluster.Endpoint) (out []netip.Prefix) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			out = append(out, p)
		}
	}
	return out
}
