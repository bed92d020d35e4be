//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
)

// headline is a row of the summary table. Names are prefixes, and select the first matching result.
type headline struct {
	label      string // includes the unit
	step, name string // heddle's result
	swarm      string // the swarm step's result for the same work, if there is one
}

var headlines = []headline{
	{
		"network share of a container start, ms",
		"containers", "network share of a container start, heddle overlay",
		"swarm: network share of a container start, overlay",
	},
	{
		"network share of a node's first container start on a network, ms",
		"containers", "network share of a container start, a node's first",
		"swarm: network share of a container start, a node's first",
	},
	{
		"attach a namespace through the API, ms",
		"attach-warm", "API attach with an existing lease", "",
	},
	{
		"a node's first attach to a network through the API, ms",
		"attach-first", "API attach, a node's first", "",
	},
	{
		"create a network, ms",
		"create", "network create",
		"swarm: network create",
	},
	{
		"install and join a new host, s",
		"install", "install command", "",
	},
	{
		"join a worker, until it is ready, ms",
		"join", "worker join → listed as ready",
		"swarm: worker join → listed as ready",
	},
	{
		"leader failover, until the next write, ms",
		"leader", "leader killed",
		"swarm: leader killed",
	},
	{
		"packets lost during daemon restarts",
		"restart", "packet loss", "",
	},
	{
		"repair of manually changed kernel state, ms",
		"repair", "kernel state changed manually", "",
	},
	{
		"idle daemon memory, MiB",
		"rss-idle", "daemon RSS per host, idle", "",
	},
	{
		"TCP throughput, relative to plain VXLAN",
		"traffic", "TCP throughput over IPv4, relative",
		"swarm: TCP throughput over IPv4, relative",
	},
	{
		"64-byte UDP packet rate, relative to plain VXLAN",
		"traffic", "64-byte UDP packets over IPv4, relative",
		"swarm: 64-byte UDP packets over IPv4, relative",
	},
	{
		"TCP round trips per second, relative to plain VXLAN",
		"traffic", "TCP round trips over IPv4, relative",
		"swarm: TCP round trips over IPv4, relative",
	},
	{
		"encrypted TCP throughput, relative to plain VXLAN over wireguard-go",
		"encrypted", "encrypted: TCP throughput over IPv4, relative", "",
	},
	{
		"TCP throughput to a VIP, relative to direct traffic",
		"vip", "TCP throughput over IPv4 to a VIP, relative", "",
	},
}

// find returns the first result of step whose name starts with prefix.
func (r report) find(step, prefix string) (result, bool) {
	i := slices.IndexFunc(r.Results,
		func(f result) bool { return f.Step == step && strings.HasPrefix(f.Name, prefix) })
	if prefix == "" || i < 0 {
		return result{}, false
	}
	return r.Results[i], true
}

// missingHeadlines returns the steps whose results the summary table needs and r lacks.
func (r report) missingHeadlines() (steps []string) {
	for _, h := range headlines {
		if _, ok := r.find(h.step, h.name); !ok {
			steps = append(steps, h.step)
		}
		if _, ok := r.find("swarm", h.swarm); !ok && h.swarm != "" {
			steps = append(steps, "swarm")
		}
	}
	slices.Sort(steps)
	return slices.Compact(steps)
}

// summary returns a Markdown table of the headlines that were measured.
func (r report) summary() string {
	var b strings.Builder
	b.WriteString("| benchmark (median) | heddle | Docker Swarm | target | |\n|---|--:|--:|---|---|\n")
	for _, h := range headlines {
		f, ok := r.find(h.step, h.name)
		if !ok {
			continue
		}
		swarm := ""
		if s, ok := r.find("swarm", h.swarm); ok {
			swarm = formatNumber(s.Median)
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", h.label, formatNumber(f.Median), swarm,
			f.formatTargets(), f.markdownVerdict())
	}
	return b.String()
}

// markdownVerdict returns the verdict, with a miss in bold.
func (f result) markdownVerdict() string {
	if v := f.verdict(); v != "MISSED" {
		return v
	}
	return "**missed**"
}
