//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
)

// headline is a figure that readers look for first. Its median stands in the short table.
type headline struct {
	what       string // in plain words, with the unit
	step, name string // of the figure; the name, or how it begins
}

var headlines = []headline{
	{"attach a workload, ms", "attach-warm", "attach with a warm lease, 6 participants"},
	{
		"attach the first workload of a network on a node, ms", "attach-first",
		"attach, first of the network on a node",
	},
	{"make a network, ms", "create", "network create"},
	{
		"a new host, from the install line until it is ready, s", "install",
		"a new host: from the install line to ready",
	},
	{
		"a host joins, until it is ready, ms", "join",
		"worker joins, until a manager lists it as ready",
	},
	{
		"the leading manager is killed, until the next write, ms", "leader",
		"leader killed → next write accepted",
	},
	{
		"packets lost while the daemon is killed and started again", "restart",
		"packets lost, daemon killed and started again",
	},
	{
		"somebody deletes an object from the kernel, until it is back, ms", "repair",
		"deleted or changed by hand → repaired",
	},
	{"memory of the daemon, idle, MiB", "rss-idle", "daemon RSS, idle, each host"},
	{
		"TCP throughput, as a share of a VXLAN made by hand", "traffic",
		"TCP throughput over IPv4, against a VXLAN by hand",
	},
	{
		"small UDP packets, the same", "traffic",
		"UDP packets of 64 bytes over IPv4, against a VXLAN by hand",
	},
	{
		"requests and responses, the same", "traffic",
		"requests and responses over IPv4, against a VXLAN by hand",
	},
	{
		"TCP throughput of encrypted networks, as a share of wireguard-go by hand", "encrypted",
		"encrypted: TCP throughput over IPv4, against a VXLAN by hand",
	},
	{
		"TCP throughput by a service's address, as a share of the way without", "vip",
		"TCP throughput over IPv4 by a service's address, against the way without",
	},
}

// short is the table of the headlines, as far as they were measured.
func (r report) short() string {
	var b strings.Builder
	b.WriteString("| what | median | wanted | | Docker Swarm |\n|---|--:|---|---|---|\n")
	for _, h := range headlines {
		i := slices.IndexFunc(r.Figures,
			func(f figure) bool { return f.Step == h.step && strings.HasPrefix(f.Name, h.name) })
		if i < 0 {
			continue
		}
		f := r.Figures[i]
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", h.what, number(f.Median), f.wanted(),
			f.shown(), escaped(f.Swarm))
	}
	return b.String()
}

// shown is the verdict as a page has it.
func (f figure) shown() string {
	if v := f.verdict(); v != "MISSED" {
		return v
	}
	return "**missed**"
}

// escaped keeps a star from beginning emphasis.
func escaped(s string) string { return strings.ReplaceAll(s, "*", `\*`) }
