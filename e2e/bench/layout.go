//go:build linux

package main

// section is a table of docs/dev/benchmarks.md. Every step is in exactly one, or is unpublished.
type section struct {
	title string
	steps []string
	// ratios shows the steps' ratios of interleaved pairs, instead of their other results.
	ratios bool
	// paths has a column for each way to reach a service.
	paths bool
}

var sections = []section{
	{title: "Starting workloads", steps: []string{"containers", "attach-first", "attach-warm", "cni", "convergence", "move"}},
	{title: "Joins, restarts and failover", steps: []string{"join", "restart", "leader", "address", "egress"}},
	{title: "Services and DNS", steps: []string{"changes", "replace", "rollout", "names", "lookups"}},
	{title: "Service failover", paths: true, steps: []string{"failover"}},
	{title: "Throughput", ratios: true, steps: []string{"traffic", "ufw", "swarm", "bridges", "vip", "policy", "encrypted", "nebula", "nat-traffic", "release-traffic"}},
	{title: "Published ports", ratios: true, steps: []string{"published"}},
	{title: "Published ports beside Swarm's routing mesh", ratios: true, steps: []string{"swarm-ingress"}},
	{title: "Throughput on emulated CPUs", ratios: true, steps: []string{"wireguard"}},
	{title: "Bandwidth limits", steps: []string{"bandwidth"}},
	{title: "NAT traversal", steps: []string{"nat-paths"}},
	{title: "Memory and idle load", steps: []string{"rss-idle", "rss-50", "idle", "idle-dense", "idle-failing", "engine"}},
	{title: "Cost of a change", steps: []string{"change-cost", "busy-host", "networks", "disk"}},
}

// unpublished steps serve to find regressions. They answer no user's question, or take too few samples.
var unpublished = []string{"install", "repair", "cut", "locks", "ports", "policy-change", "burst", "nat-soak", "guest", "idle-aliases", "fallbacks"}

// baseline puts one result beside another, instead of in a row of its own. The names are prefixes:
// two results belong together if the rest of their names is the same.
type baseline struct {
	step, name         string
	label              string
	baseStep, baseName string
}

const networkShare = "network share of a container start, "

var baselines = []baseline{
	{"containers", networkShare + "heddle overlay", "Docker bridge", "containers", networkShare + "Docker bridge"},
	{"containers", networkShare + "heddle overlay", "Swarm", "swarm", "swarm: " + networkShare + "overlay"},
	{"containers", networkShare + "a node's first on a heddle overlay", "Swarm", "swarm", "swarm: " + networkShare + "a node's first on an overlay"},
	{"containers", "20 containers started at once, heddle overlay", "Docker bridge", "containers", "20 containers started at once, Docker bridge"},
	{"containers", "20 containers started at once, heddle overlay", "no network", "containers", "20 containers started at once, no network"},
	{"convergence", "endpoint created → programmed on another node, 6 hosts", "Swarm", "swarm", "swarm: endpoint created → programmed on another node"},
	{"join", "worker join → listed as ready", "Swarm", "swarm", "swarm: worker join → listed as ready"},
	{"leader", "leader killed", "Swarm", "swarm", "swarm: leader killed"},
	{"bandwidth", "TCP throughput beside limited workloads", "without them", "bandwidth", "TCP throughput without limited workloads"},
	{"nat-paths", "heddle behind NAT: ", "Nebula", "nat-paths", "Nebula behind NAT: "},
	{"rss-idle", "daemon RSS", "Swarm's dockerd", "swarm", "swarm: dockerd RSS"},
	{"rss-idle", "daemon RSS", "its containerd", "swarm", "swarm: containerd RSS"},
	{"idle", "idle worker, 3 nodes: ", "Swarm's dockerd", "idle", "swarm: idle worker's dockerd, 3 nodes: "},
}
