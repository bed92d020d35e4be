//go:build linux

package main

import (
	"fmt"
	"math"
	"strings"
)

// task is a row of the table in docs/sizing.md. It uses only results that the benchmark page shows.
type task struct {
	title  string
	rivals []rival
}

// rival is what heddle is compared with. Without theirs, ours is already the ratio of their speeds.
type rival struct {
	label        string
	ours, theirs selector
}

// rivals returns the row's baselines.
func (r row) rivals() (all []rival) {
	for _, b := range r.baselines {
		all = append(all, rival{b.label, r.selector, b.selector})
	}
	return all
}

func overlayRivals(kind string) []rival {
	ours := overIPv4("traffic", "", kind)
	return []rival{{label: "VXLAN", ours: ours}, {"Swarm", ours, overIPv4("swarm", "swarm: ", kind)}}
}

func portRivals(backend, label string, load webLoad) []rival {
	return []rival{
		{label: label, ours: webRatio("published", backend, load)},
		{label: "Swarm", ours: webRatio("swarm-ingress", backend, load)},
	}
}

func only(label string, ratio selector) []rival { return []rival{{label: label, ours: ratio}} }

func linkTo(anchor, text string) string { return "[" + text + "](dev/benchmarks.md#" + anchor + ")" }

var tasks = []task{
	{linkTo("starting-workloads", "Setting up a container's network"), startRow.rivals()},
	{"The same beside 40 containers", crowdedStartRow.rivals()},
	{linkTo("throughput", "Small packets") + " between workloads", overlayRivals(udp)},
	{"Round trips between workloads", overlayRivals(roundTrips)},
	{"New connections between workloads", only("VXLAN", overIPv4("traffic", "", newConnections))},
	{"Bulk TCP between workloads", overlayRivals(tcp)},
	{"The same if heddle's hosts run ufw", only("VXLAN", overIPv4("ufw", "behind ufw: ", tcp))},
	{"Small packets in a bridge network", only("Docker's bridge", overIPv4("bridges", "bridge: ", udp))},
	{"Bulk TCP in a bridge network", only("Docker's bridge", overIPv4("bridges", "bridge: ", tcp))},
	{linkTo("published-ports", "Published port") + ", local backend: new connections", portRivals(localBackend, "Docker's `-p`", bareConnections)},
	{"Published port, local backend: busy open connections", portRivals(localBackend, "Docker's `-p`", bareKeepAlive)},
	{"Published port, local backend: large responses", portRivals(localBackend, "Docker's `-p`", bareBulk)},
	{"Published port, backend on another node: new connections", portRivals(remoteBackend, "VXLAN with DNAT", bareConnections)},
	{"Published port, backend on another node: busy open connections", portRivals(remoteBackend, "VXLAN with DNAT", bareKeepAlive)},
	{"Published port, backend on another node: large responses", portRivals(remoteBackend, "VXLAN with DNAT", bareBulk)},
	{linkTo("published-ports", "Outbound") + ": new connections", only("Docker's bridge", webRatio("published", "outbound", bareConnections))},
	{"Outbound: busy open connections", only("Docker's bridge", webRatio("published", "outbound", bareKeepAlive))},
	{linkTo("throughput-on-emulated-cpus", "Bulk TCP through kernel WireGuard"), only("A routed tunnel", ratioOf("wireguard", twoCPUs+"TCP stream"))},
	{"Round trips beside it, if it saturates the CPUs", only("A routed tunnel", ratioOf("wireguard", twoCPUs+besideStream))},
	{linkTo("throughput", "Bulk TCP through wireguard-go"), []rival{
		{label: "A routed tunnel", ours: overIPv4("encrypted", "encrypted: ", tcp)},
		{"Nebula", overIPv4("encrypted", "encrypted: ", tcp), overIPv4("nebula", "nebula *, encrypted: ", tcp)},
	}},
	{"Bulk TCP through a relay", only("Nebula", overIPv4("nat-traffic", "behind NAT, relayed: ", tcp))},
	{linkTo("joins-restarts-and-failover", "Replacing a failed leader"), leaderRow.rivals()},
}

// speed returns how many times as fast as the rival heddle is.
func (r report) speed(v rival) float64 {
	ours, _ := r.find(v.ours)
	theirs, hasTheirs := r.find(v.theirs)
	switch {
	case !hasTheirs:
		return ours.Median
	case ours.Unit == "ratio": // both are relative to the same baseline
		return ours.Median / theirs.Median
	}
	return theirs.Median / ours.Median // durations
}

// tiePercent is the largest difference that counts as equally fast. Two identical paths differ by about 1%.
const tiePercent = 2

// summary formats a complete report as the table of docs/sizing.md. The ratio picks a rival's column, so
// a win that turns into a loss moves.
func (r report) summary() string {
	var b strings.Builder
	b.WriteString("| Task | heddle is faster than | As fast as | Slower than |\n|---|---|---|---|\n")
	for _, t := range tasks {
		b.WriteString(r.taskRow(t))
	}
	return b.String()
}

func (r report) taskRow(t task) string {
	var faster, tied, slower []string
	for _, v := range t.rivals {
		speed := r.speed(v)
		cell := fmt.Sprintf("%s (%s)", v.label, formatNumber(speed))
		switch lead := math.Round(100*speed) - 100; { // rounded as shown
		case lead > tiePercent:
			faster = append(faster, cell)
		case lead < -tiePercent:
			slower = append(slower, cell)
		default:
			tied = append(tied, cell)
		}
	}
	return fmt.Sprintf("| %s | %s | %s | %s |\n",
		t.title, strings.Join(faster, ", "), strings.Join(tied, ", "), strings.Join(slower, ", "))
}
