//go:build linux

package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Kernel is what is read of heddle's own objects, and of what they meet.
type Kernel struct {
	Objects           int // that are wanted
	Err               string
	Differences       []datapath.Difference
	Errors            map[datapath.Owner]string // what the reconciler can't do
	LostNotifications uint64                    // times that more notifications came than were kept
	// NAMESPACE SETTING where the host's filter sees bridged frames
	Filtered  []string
	Overlays  int // namespaces of networks
	Neighbors []Neighbors
	Flows     []Flows
	Removals  *Removals // nil where none go on
	// links that workloads stand on: "up", "down", "no carrier", or "" where they are not there
	Parents map[string]string
	// rules of others that drop what heddle needs, each with what to type
	Obstacles      []string
	ObstaclesErr   string
	EchoObstacles  []string // the same of what drops echo requests
	HiddenPrograms []PortConflict
	// of services' ports, those that stay with a program of this host
	KeptByPrograms []PortConflict
	// by workloads of this node, what the cluster publishes on every node
	PublishedTwice []PortConflict
	// ADDRESS:PORT/PROTOCOL that are published while no link of the host has the address
	MissingAddresses []string
	// why connections to service addresses are translated packet by packet; "" where they are not
	ByRules string
}

// Neighbors is the table of neighbour entries of a family, which all namespaces share.
type Neighbors struct {
	Six    bool
	Limit  int
	There  int // that count: without heddle's own, which are permanent
	Coming int // if each workload here talked to all of its networks
	Full   uint64
}

// kernelReader reads the kernel for a node that wants something of it.
type kernelReader struct {
	kernel *kernel.Kernel
	want   *datapath.Config
}

func (x kernelReader) readKernel(ports []datapath.Port) (k Kernel) {
	for _, ns := range x.overlays() {
		k.Overlays++
		on, err := x.kernel.Settings(ns, "net/bridge/bridge-nf-call-iptables",
			"net/bridge/bridge-nf-call-ip6tables", "net/bridge/bridge-nf-call-arptables")
		if err != nil {
			continue // it is missing, which is drift
		}
		for _, setting := range slices.Sorted(maps.Keys(on)) {
			if on[setting] != "0" {
				k.Filtered = append(k.Filtered, ns.String()+" "+setting)
			}
		}
	}
	k.Parents, k.Neighbors, k.Flows = x.parents(), x.neighbors(), x.flows()
	var egress datapath.Egress
	if x.want.Egress != egress {
		egress = plan.Egress()
	}
	lines, err := x.kernel.Obstacles(egress, ports...)
	if k.Obstacles = lines; err != nil {
		k.ObstaclesErr = err.Error()
	}
	for _, p := range ports[:min(1, len(ports))] {
		p.Port, p.Proto = 0, "icmp"
		if p.At.Is6() {
			p.Proto = "ipv6-icmp"
		}
		// what can't be read was said above
		k.EchoObstacles, _ = x.kernel.Obstacles(datapath.Egress{}, p)
	}
	if l, err := x.kernel.Listening(); err == nil {
		k.LostNotifications = l.Lost
	}
	return k
}

// readDrift asks the reconciler.
func (n Node) readDrift(ctx context.Context, x kernelReader, k *Kernel) {
	var err error
	if k.Differences, err = n.Reconciler.Plan(ctx); err != nil {
		k.Err = err.Error()
	}
	k.Errors = map[datapath.Owner]string{}
	for owner, err := range n.Reconciler.Status().Errors {
		k.Errors[owner] = err.Error()
	}
	if err := n.Balancer.ByRules(); err != nil {
		k.ByRules = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	w := x.want
	for _, f := range w.Filters {
		k.Objects += len(f.Allowed)
	}
	k.Objects += len(w.Namespaces) + len(w.Links) + len(w.Addresses) + len(w.Neighbors) +
		len(w.FDB) + len(w.Routes) + len(w.WGPeers)
}

// overlays are the namespaces of networks.
func (x kernelReader) overlays() (out []datapath.NS) {
	for _, l := range x.want.Links {
		if l.Kind == datapath.Bridge && l.NS != (datapath.NS{}) {
			out = append(out, l.NS)
		}
	}
	return out
}

// parents are the links of others that workloads stand on, by a VLAN or directly, with their
// states.
func (x kernelReader) parents() map[string]string {
	states, err := x.kernel.LinkStates()
	if err != nil {
		return nil
	}
	out := map[string]string{}
	for _, l := range x.want.Links {
		if at := l.Child.Parent; at.Name != "" && at.NS == (datapath.NS{}) {
			out[at.Name] = states[at.Name]
		}
	}
	for _, l := range x.want.Links {
		if l.Kind == datapath.VLAN {
			delete(out, l.Name)
		}
	}
	return out
}

// neighbors counts what is in the tables, and what workloads may bring: each an entry for all that
// its networks have.
func (x kernelReader) neighbors() (out []Neighbors) {
	ports := map[datapath.NS]int{}
	for _, l := range x.want.Links {
		if l.Kind == datapath.Veth && l.Master != "" {
			ports[l.NS]++
		}
	}
	var own, coming [2]int
	for _, n := range x.want.Neighbors {
		i := 0
		if n.IP.Is6() {
			i = 1
		}
		own[i]++
		coming[i] += ports[n.NS]
	}
	tables, err := x.kernel.NeighborTables()
	if err != nil {
		return nil
	}
	for _, t := range tables {
		i := 0
		if t.Six {
			i = 1
		}
		out = append(out, Neighbors{
			Six: t.Six, Limit: t.Limit, There: max(0, t.Entries-own[i]), Coming: coming[i],
		})
	}
	return out
}

// hostLinks are the names of heddle's links among the host's own.
func (x kernelReader) hostLinks() (names []string) {
	for _, l := range x.want.Links {
		if l.Kind == datapath.Veth && l.Peer.NS.Path == "" {
			names = append(names, l.Peer.Name)
		}
	}
	slices.Sort(names)
	return names
}

func kernelState(k Kernel) (out findings) {
	const name = "kernel state"
	if k.Err != "" {
		return finding(name, overlay.Problem, "", "%s", k.Err)
	}
	held, said := map[datapath.Owner]bool{}, map[string]bool{}
	for _, owner := range slices.Sorted(maps.Keys(k.Errors)) {
		held[owner] = true
		if said[k.Errors[owner]] { // one thing stands in the way of many
			continue
		}
		said[k.Errors[owner]] = true
		out.add(name, overlay.Problem, "", "heddle can't bring it about: %s",
			strings.ReplaceAll(k.Errors[owner], "\n", "; "))
	}
	drift := 0
	for _, d := range k.Differences {
		if !held[d.Owner] {
			drift++
		}
	}
	if drift > 0 {
		out.add(name, overlay.Warning, "", "%d objects are not as wanted; heddle repairs them when it is told of the change, or within 30 s", drift)
	}
	return out.orGood(name, "all of %d objects are as wanted", k.Objects)
}

func lostNotifications(k Kernel) findings {
	if k.LostNotifications == 0 {
		return nil
	}
	return finding("notifications", overlay.Good, "",
		"more came than the buffer holds, %d times; the kernel was read whole instead",
		k.LostNotifications)
}

func bridgeFilter(k Kernel) (out findings) {
	for _, f := range k.Filtered {
		ns, setting, _ := strings.Cut(f, " ")
		setting = strings.ReplaceAll(setting, "/", ".")
		out.add("bridge-nf", overlay.Warning,
			fmt.Sprintf("ip netns exec %s sysctl -w %s=0", ns, setting),
			"%s is on in %s: bridged frames pass a packet filter and are slower, or dropped; heddle turns it off within a second", setting, ns)
	}
	return out.orGood("bridge-nf", "off in the namespaces of networks (%d)", k.Overlays)
}

func neighbors(k Kernel) (out findings) {
	for _, n := range k.Neighbors {
		name, family := "neighbours IPv4", "ipv4"
		if n.Six {
			name, family = "neighbours IPv6", "ipv6"
		}
		need := 2 * (n.There + n.Coming)
		limit := 1024
		for limit < need {
			limit *= 2
		}
		mend := fmt.Sprintf(
			"sysctl -w net.%s.neigh.default.gc_thresh3=%d net.%s.neigh.default.gc_thresh2=%d",
			family, limit, family, limit/2)
		switch {
		case n.There*10 >= n.Limit*9:
			out.add(name, overlay.Problem, mend, "%d of at most %d entries are there, of all namespaces together: workloads lose contact when it is full", n.There, n.Limit)
		case n.There+n.Coming > n.Limit:
			out.add(name, overlay.Warning, mend, "%d entries are there, and %d may come if each workload here talks to all of its networks: more than the limit of %d for all namespaces", n.There, n.Coming, n.Limit)
		default:
			out.add(name, overlay.Good, "",
				"%d of at most %d entries, and at most %d to come from workloads here", n.There,
				n.Limit, n.Coming)
		}
	}
	return out
}

func firewall(k Kernel) (out findings) {
	const name = "firewall"
	if k.ObstaclesErr != "" {
		return finding(name, overlay.Warning, "", "the host's rules can't be read: %s",
			k.ObstaclesErr)
	}
	for _, line := range k.Obstacles {
		found, mend := cut(line)
		if strings.HasPrefix(mend, "nft ") || strings.HasPrefix(mend, "ip") {
			found += " (save the ruleset after the fix, or a reboot undoes it)"
		}
		out.add(name, overlay.Problem, mend, "%s", found)
	}
	for _, line := range k.EchoObstacles {
		found, mend := cut(line)
		out.add(name, overlay.Warning, mend, "%s, by which the others learn which packets pass",
			found)
	}
	return out.orGood(name, "no rule of others is seen to drop what heddle needs")
}

func connections(k Kernel) findings {
	const name = "service addresses"
	if k.ByRules != "" {
		found, mend := cut(k.ByRules)
		return finding(name, overlay.Warning, mend,
			"each packet of a connection is translated, which is slower: %s", found)
	}
	return finding(name, overlay.Good, "", "connections are led to a backend when they begin")
}

// parents are links that workloads stand on: nothing of heddle's tells when nothing passes there.
func parents(k Kernel) (out findings) {
	if len(k.Parents) == 0 {
		return nil
	}
	const name = "segments"
	names := slices.Sorted(maps.Keys(k.Parents))
	for _, link := range names {
		switch k.Parents[link] {
		case "":
			if len(k.Errors) > 0 { // they say so
				continue
			}
			out.add(name, overlay.Warning, "heddle network update NETWORK --parent LINK",
				"there is no link %s, on which workloads are to stand: those that stand on it under another name go on, and no more can come", link)
		case "down":
			out.add(name, overlay.Problem, "ip link set "+link+" up",
				"link %s, on which workloads stand, is down", link)
		case "no carrier":
			out.add(name, overlay.Problem, "", "link %s, on which workloads stand, has no carrier: look at its cable, and at what it is plugged into", link)
		}
	}
	return out.orGood(name, "workloads stand on %s, where frames pass", strings.Join(names, ", "))
}
