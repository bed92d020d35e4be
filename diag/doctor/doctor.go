//go:build linux

// Package doctor implements `heddle doctor`. It checks the host, the kernel, local workloads, the
// managers and the other nodes, and suggests a fix for each problem. The daemon passes in its
// components; without a daemon, only the host is checked.
//
// Each file covers one topic: the data, the code that collects it, and the checks. Checks are pure
// functions of the collected data.
package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/hostdns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Findings runs all checks and returns their findings, sorted by severity and then in the order
// listed here. A check also reports success (see orGood), and is silent only if its data is
// missing.
//
// To add a check, list it here and add its data to Host, Kernel, Cluster or Workloads.
func Findings(r Readings) []overlay.Finding {
	out := daemon(r)
	out = append(out, runChecks(r.Host,
		features, encryption, listedFreeSpace, quarantinedFiles, inotify, netlinkBuffer, upstreamResolvers,
		networkd, networkManager, legacyTables)...)
	if r.Kernel != nil {
		out = append(out, runChecks(*r.Kernel,
			kernelState, removals, lostNotifications, bridgeFilter, listedParents, listedNeighbors, listedConntrack, failedNAT, bpfMaps,
			firewall, listedLinkLocalRoutes, tailscale, publishedPorts, listedEgressIPs, sourcePorts, loadBalancing)...)
	}
	if r.Cluster != nil {
		out = append(out, runChecks(r.Cluster.withoutProbesFrom(r.Workloads),
			managers, featureLevel, listedCertificate, dataPathAddress, duplicateIdentifiers, peerRoutes, peerRules, relays,
			paths, peers, transit, controlPort, gossipTCP, gossipUDP, dataPath, wireGuard, impairedPaths,
			checksums, pathMTUs, linkMTUs, offloads, reversePath, clocks)...)
	}
	if r.WorkloadsErr != nil {
		out.add("workloads", overlay.Warning, "heddle status", "cannot list the local workloads, so none was checked: %v", r.WorkloadsErr)
	}
	if r.Workloads != nil {
		out = append(out, runChecks(*r.Workloads,
			listedWorkloadRoutes, defaultRoute, unresponsive, duplicateAddresses, overlaps, spoofing, subnets, backends,
			multicast, bandwidth, resolvConfs, splitClients)...)
	}
	out = append(out, fastPath(r.FastPath)...)
	out = append(out, runChecks(r, ambiguousNames, cleartext, hostDNS, electionTimeout)...)
	out = out.withListed(r.Problems)

	rank := map[overlay.Verdict]int{overlay.Problem: 0, overlay.Warning: 1, overlay.Good: 2}
	slices.SortStableFunc(out, func(a, b overlay.Finding) int { return rank[a.Verdict] - rank[b.Verdict] })
	return out
}

func runChecks[T any](data T, checks ...func(T) findings) (out findings) {
	for _, check := range checks {
		out = append(out, check(data)...)
	}
	return out
}

// Drift returns the differences between the desired and the observed kernel state.
func Drift(k *Kernel) []overlay.DriftRow {
	rows := []overlay.DriftRow{} // encoded as a list even if it is empty
	if k == nil {
		return rows
	}
	for _, d := range k.Differences {
		rows = append(rows, overlay.DriftRow{What: d.Kind, Where: d.Where, Found: d.Found, Do: d.Do})
	}
	return rows
}

// findings is the result of a check.
type findings []overlay.Finding

// add appends a finding. fix is the command to suggest, or "".
func (f *findings) add(name string, v overlay.Verdict, fix, format string, args ...any) {
	*f = append(*f, overlay.Finding{Name: name, Verdict: v, Mend: fix, Found: fmt.Sprintf(format, args...)})
}

// finding returns a result with a single finding.
func finding(name string, v overlay.Verdict, fix, format string, args ...any) (out findings) {
	out.add(name, v, fix, format, args...)
	return out
}

// orGood returns f, or a single good finding if f is empty.
func (f findings) orGood(name, format string, args ...any) findings {
	if len(f) > 0 {
		return f
	}
	return finding(name, overlay.Good, "", format, args...)
}

// splitFix splits a message of the form "PROBLEM; run `COMMAND`" into the problem and the command.
func splitFix(line string) (found, fix string) {
	found, fix, _ = strings.Cut(line, "; run `")
	return found, strings.TrimSuffix(fix, "`")
}

func daemon(r Readings) findings {
	switch {
	case r.DaemonErr != "" && r.DaemonPID != 0:
		cause, _, _ := strings.Cut(r.DaemonErr, ";") // without its advice to start the daemon
		return finding("daemon", overlay.Problem,
			"systemctl restart heddle   # or pass its socket with --socket",
			"%s, but a daemon is running as process %d: it may be starting, stopping, hung or using another socket",
			cause, r.DaemonPID)
	case r.DaemonErr != "":
		return finding("daemon", overlay.Problem, "systemctl enable --now heddle",
			"%s; only the host was checked", r.DaemonErr)
	case r.Removed != "":
		return finding("daemon", overlay.Problem, "heddle leave --force", "%s", r.Removed).listedAs(problem.NodeExcluded)
	case r.Cluster == nil:
		return finding("daemon", overlay.Good, "",
			"running; this node is not in a cluster, so no other nodes were checked")
	}
	return finding("daemon", overlay.Good, "", "running")
}

// Readings is the input of all checks.
type Readings struct {
	Host      Host
	DaemonErr string // why the daemon is unreachable, or ""
	DaemonPID int    // the PID of a daemon that is running but unreachable, or 0
	// Removed is the message to show if this node was removed from its cluster.
	Removed  string
	Problems problems.View
	// Cleartext has a warning for each unencrypted network that spans public addresses.
	Cleartext []string
	// HostDNS has a result for each network to which the host is attached with --dns.
	HostDNS   []hostdns.Result
	Elections Elections
	// NameConflicts has the containers that each ambiguous name affects.
	NameConflicts map[zone.Conflict][]string
	// WorkloadsErr is why a daemon could not provide Workloads.
	WorkloadsErr error

	Kernel    *Kernel // nil without a daemon, like the fields below
	FastPath  *fastpath.Status
	Workloads *Workloads // on this node
	Cluster   *Cluster   // nil if the node is not in a cluster
}

// oneLine joins the lines of an error message.
func oneLine(message string) string { return strings.ReplaceAll(message, "\n", "; ") }

// texts returns the String of each value.
func texts[T fmt.Stringer](values []T) (out []string) {
	for _, v := range values {
		out = append(out, v.String())
	}
	return out
}
