//go:build linux

// Package doctor looks for what stands in the way of a node's overlays, and says what mends it. It
// sees all rooms: the kernel, this node's workloads, the managers and the other nodes. So it is
// beside the daemon, which hands over its parts, and works without one on the host alone.
//
// A file has one subject: what is read of it, who reads it, and the checks that judge that. A check
// is a function over values and touches nothing.
package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
)

// Findings judges readings: one function for each thing that is looked at. Another check is another
// function here, with what it reads in Host, Kernel, Cluster or Workloads. Each says something
// whatever it finds (see orGood), or nothing where its readings are not there. The worst comes
// first, and what is alike in the order of the functions.
func Findings(r Readings) []overlay.Finding {
	host := []func(Host) findings{
		features, encryption, room, damages, inotify, notifications, nameServers,
		networkd, networkManager, legacyTables,
	}
	kernel := []func(Kernel) findings{
		kernelState, removals, lostNotifications, bridgeFilter, parents, neighbors, flows,
		firewall, publishedPorts, connections,
	}
	cluster := []func(Cluster) findings{
		managers, level, certificate, addresses, disputes, peerRoutes, peers, transit,
		controlPort, gossipPort, gossipPackets, dataPath, wireGuard,
		checksums, packetSizes, linkMTUs, offloads, reversePath, clocks,
	}
	workloads := []func(Workloads) findings{
		workloadRoutes, unresponsive, duplicateAddresses, overlaps, forged, subnets, backends,
	}
	out := daemon(r)
	for _, check := range host {
		out = append(out, check(r.Host)...)
	}
	if r.Kernel != nil {
		for _, check := range kernel {
			out = append(out, check(*r.Kernel)...)
		}
	}
	if r.Cluster != nil {
		c := r.Cluster.without(r.Workloads)
		for _, check := range cluster {
			out = append(out, check(c)...)
		}
	}
	if r.Workloads != nil {
		for _, check := range workloads {
			out = append(out, check(*r.Workloads)...)
		}
	}
	out = append(out, fastPath(r.FastPath)...)
	out = append(out, engines(r)...)
	out = append(out, floating(r)...)
	rank := map[overlay.Verdict]int{overlay.Problem: 0, overlay.Warning: 1, overlay.Good: 2}
	slices.SortStableFunc(out, func(a, b overlay.Finding) int {
		return rank[a.Verdict] - rank[b.Verdict]
	})
	return out
}

func engines(r Readings) (out findings) {
	for _, p := range r.Engines {
		out.add("container engine", overlay.Problem, "", "%s", p)
	}
	return out
}

func floating(r Readings) (out findings) {
	for _, p := range r.Floating {
		out.add("floating address", overlay.Problem, "heddle address ls", "%s", p)
	}
	return out
}

// Drift is the differences as rows.
func Drift(k *Kernel) []overlay.DriftRow {
	rows := []overlay.DriftRow{}
	if k != nil {
		for _, d := range k.Differences {
			rows = append(rows, overlay.DriftRow{
				What: d.Kind, Where: d.Where, Found: d.Found, Do: d.Do,
			})
		}
	}
	return rows
}

// findings are those of a check.
type findings []overlay.Finding

// add adds one. mend is what to type, or "".
func (f *findings) add(name string, v overlay.Verdict, mend, format string, args ...any) {
	*f = append(*f, overlay.Finding{
		Name: name, Verdict: v, Mend: mend, Found: fmt.Sprintf(format, args...),
	})
}

// finding is the only one of a check.
func finding(name string, v overlay.Verdict, mend, format string, args ...any) (out findings) {
	out.add(name, v, mend, format, args...)
	return out
}

// orGood are the findings, or that all is well.
func (f findings) orGood(name, format string, args ...any) findings {
	if len(f) > 0 {
		return f
	}
	return finding(name, overlay.Good, "", format, args...)
}

// cut takes a line apart that says what to type.
func cut(line string) (found, mend string) {
	found, mend, _ = strings.Cut(line, "; type `")
	return found, strings.TrimSuffix(mend, "`")
}

func daemon(r Readings) findings {
	switch {
	case r.Daemon != "" && r.Process != 0:
		return finding("daemon", overlay.Problem,
			"systemctl restart heddle   # or name its socket by --socket",
			"%s; yet process %d is a daemon: it starts or ends, hangs, or has another socket",
			strings.SplitN(r.Daemon, ";", 2)[0], r.Process)
	case r.Daemon != "":
		return finding("daemon", overlay.Problem, "systemctl enable --now heddle",
			"%s; what follows is of the host alone", r.Daemon)
	case r.Removed != "":
		return finding("daemon", overlay.Problem, "heddle leave --force", "%s", r.Removed)
	case r.Cluster == nil:
		return finding("daemon", overlay.Good, "",
			"it answers; this node is in no cluster, so that nothing is said of other nodes")
	}
	return finding("daemon", overlay.Good, "", "it answers")
}

// Readings are all that is judged. What could not be read says why in an error, as text.
type Readings struct {
	Host    Host
	Daemon  string // why no daemon answers; "" where one does
	Process int    // that is a daemon all the same, or 0
	// that this node was removed from its cluster, and what to do; "" where it was not
	Removed  string
	Floating []string // what is wrong with floating addresses
	Engines  []string // what stands between heddle and the host's container engines

	Kernel    *Kernel // nil without a daemon, as what follows
	FastPath  *fastpath.Status
	Workloads *Workloads // of this node
	Cluster   *Cluster   // nil outside of one
}

func texts[T fmt.Stringer](all []T) (out []string) {
	for _, a := range all {
		out = append(out, a.String())
	}
	return out
}
