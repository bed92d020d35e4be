//go:build linux

package main

import (
	"fmt"
	"slices"
)

// selector picks one result of a step. Its name is a pattern of path.Match.
type selector struct{ step, name string }

// ratioOf selects the ratio of interleaved pairs that addComparison records for a name.
func ratioOf(step, name string) selector { return selector{step, name + relativeTo + "*"} }

// overIPv4 selects a ratio of comparePaths.
func overIPv4(step, prefix, kind string) selector {
	return ratioOf(step, fmt.Sprintf("%s%s over %s", prefix, kind, ipv4))
}

// webRatio selects the ratio of a webLoad.
func webRatio(step, where string, load webLoad) selector { return ratioOf(step, where+": "+load.name) }

// recoveryFrom selects the first result of a fault in a network.
func recoveryFrom(fault, network string) selector {
	return selector{"failover", fault + ", " + network + firstPathSuffix}
}

// row is a result on the page, with the results that are shown beside it.
type row struct {
	selector
	baselines []baseline
}

type baseline struct {
	label string
	selector
}

func (s selector) beside(baselines ...baseline) row { return row{s, baselines} }

// alone returns a row without baselines for each selector.
func alone(selectors ...selector) (rows []row) {
	for _, s := range selectors {
		rows = append(rows, s.beside())
	}
	return rows
}

// section is a table of docs/dev/benchmarks.md.
type section struct {
	title  string
	format tableFormat
	rows   []row
}

const (
	networkShare  = "network share of a container start, "
	localBackend  = "local backend"
	remoteBackend = "backend on another node"
	twoCPUs       = "kernel WireGuard, counted on two CPUs: "
	denseWorker   = "idle worker with 300 workloads, 50 networks and 50 published services: "
)

// The rows whose baselines the summary uses too.
var (
	startRow = selector{"containers", networkShare + "heddle overlay"}.beside(
		baseline{"Docker's bridge", selector{"containers", networkShare + "Docker bridge"}},
		baseline{"Swarm", selector{"swarm", "swarm: " + networkShare + "overlay"}})
	crowdedStartRow = selector{"containers", networkShare + "heddle overlay beside 40 containers"}.beside(
		baseline{"Docker's bridge", selector{"containers", networkShare + "Docker bridge beside 40 containers"}})
	leaderRow = selector{"leader", "leader killed → next write accepted"}.beside(
		baseline{"Swarm", selector{"swarm", "swarm: leader killed → next write accepted"}})
	idleTrafficRow = selector{"idle", "idle worker, 3 nodes: underlay traffic"}.beside(
		baseline{"Swarm's dockerd", selector{"idle", "swarm: idle worker's dockerd, 3 nodes: underlay traffic"}})
)

// sections has the results that help a user to choose or to size, including the losses. A step without
// a row serves to find regressions, and `make figures` skips it.
var sections = []section{
	{"Starting workloads", resultTable, []row{
		startRow,
		selector{"containers", networkShare + "a node's first on a heddle overlay"}.beside(
			baseline{"Swarm", selector{"swarm", "swarm: " + networkShare + "a node's first on an overlay"}}),
		crowdedStartRow,
		selector{"containers", "20 containers started at once, heddle overlay"}.beside(
			baseline{"Docker's bridge", selector{"containers", "20 containers started at once, Docker bridge"}},
			baseline{"no network", selector{"containers", "20 containers started at once, no network"}}),
		selector{"attach-warm", "API attach with an existing lease, 6 participants"}.beside(),
		selector{"convergence", "endpoint created → programmed on another node, 6 hosts"}.beside(
			baseline{"Swarm", selector{"swarm", "swarm: endpoint created → programmed on another node"}}),
		selector{"disk", "fdatasync of 4 KiB on the state disk"}.beside(),
	}},
	{"Joins, restarts and failover", resultTable, []row{
		selector{"join", "worker join → listed as ready"}.beside(
			baseline{"Swarm", selector{"swarm", "swarm: worker join → listed as ready"}}),
		selector{"restart", "packet loss, daemon killed and restarted * times"}.beside(),
		selector{"restart", "daemon start → endpoint listed as ready"}.beside(),
		leaderRow,
		selector{"address", "floating IP failover: active node disconnected → published port reachable"}.beside(),
	}},
	{"Service failover", pathsTable, alone(
		recoveryFrom(powerLoss, "plain"),
		recoveryFrom(powerLoss, "encrypted"),
		recoveryFrom(packetLoss, "plain"),
		recoveryFrom(packetLoss, "encrypted"),
	)},
	{"Throughput", ratioTable, alone(
		overIPv4("traffic", "", tcp),
		ratioOf("traffic", tcp+" over IPv6"),
		overIPv4("traffic", "", udp),
		overIPv4("traffic", "", roundTrips),
		overIPv4("traffic", "", newConnections),
		overIPv4("traffic", "segmenting underlay: ", tcp),
		overIPv4("ufw", "behind ufw: ", tcp),
		overIPv4("swarm", "swarm: ", tcp),
		overIPv4("swarm", "swarm: ", udp),
		overIPv4("swarm", "swarm: ", roundTrips),
		overIPv4("bridges", "bridge: ", tcp),
		overIPv4("bridges", "bridge: ", udp),
		ratioOf("vip", newConnections+" over IPv4 to a VIP"),
		ratioOf("vip", udp+" over IPv4 to a VIP"),
		overIPv4("policy", "with a policy: ", tcp),
		overIPv4("policy", "with a policy: ", udp),
		overIPv4("encrypted", "encrypted: ", tcp),
		overIPv4("nebula", "nebula *, encrypted: ", tcp),
		overIPv4("nat-traffic", "behind NAT, relayed: ", tcp),
	)},
	{"Published ports", ratioTable, alone(
		webRatio("published", localBackend, bareConnections),
		webRatio("published", localBackend, bareKeepAlive),
		webRatio("published", localBackend, bareBulk),
		webRatio("published", localBackend, nginxConnections),
		webRatio("published", localBackend, nginxKeepAlive),
		webRatio("published", localBackend, proxiedHTTPS),
		webRatio("published", localBackend+", second baseline", bareConnections),
		webRatio("published", remoteBackend, bareConnections),
		webRatio("published", remoteBackend, bareKeepAlive),
		webRatio("published", remoteBackend, bareBulk),
		webRatio("published", "outbound", bareConnections),
		webRatio("published", "outbound", bareKeepAlive),
	)},
	{"Published ports beside Swarm's routing mesh", ratioTable, alone(
		webRatio("swarm-ingress", localBackend, bareConnections),
		webRatio("swarm-ingress", localBackend, bareKeepAlive),
		webRatio("swarm-ingress", localBackend, bareBulk),
		webRatio("swarm-ingress", remoteBackend, bareConnections),
		webRatio("swarm-ingress", remoteBackend, bareKeepAlive),
		webRatio("swarm-ingress", remoteBackend, bareBulk),
	)},
	{"Throughput on emulated CPUs", ratioTable, alone(
		ratioOf("wireguard", twoCPUs+"TCP stream"),
		ratioOf("wireguard", twoCPUs+besideStream),
		ratioOf("wireguard", "kernel WireGuard, timed on two CPUs: TCP stream"),
	)},
	{"Memory and idle load", resultTable, []row{
		selector{"rss-idle", "daemon RSS per host, idle"}.beside(
			baseline{"Swarm's dockerd", selector{"swarm", "swarm: dockerd RSS per host, idle"}},
			baseline{"its containerd", selector{"swarm", "swarm: containerd RSS per host, idle"}}),
		selector{"idle", "idle leader, 10 nodes: CPU"}.beside(),
		selector{"idle", "idle worker, 3 nodes: CPU"}.beside(
			baseline{"Swarm's dockerd", selector{"idle", "swarm: idle worker's dockerd, 3 nodes: CPU"}}),
		idleTrafficRow,
		selector{"idle-dense", denseWorker + "CPU"}.beside(),
		selector{"idle-dense", denseWorker + "RSS"}.beside(),
	}},
}

// published returns the selector of every result on the page.
func published() (all []selector) {
	for _, s := range sections {
		for _, r := range s.rows {
			all = append(all, r.selector)
			for _, b := range r.baselines {
				all = append(all, b.selector)
			}
		}
	}
	return all
}

// isPublished reports whether the page shows a result of the step.
func isPublished(step string) bool {
	return slices.ContainsFunc(published(), func(s selector) bool { return s.step == step })
}
