package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// observeState inspects the hosts again after a failure, because a step may have had its effect
// although it failed.
func (in installer) observeState(ctx context.Context, targets []string) string {
	var hosts []host
	var nodes []node
	for _, target := range targets {
		ctx, cancel := despiteInterrupt(ctx)
		h := in.inspect(ctx, target)
		if h.Role == manager && nodes == nil {
			_ = in.query(ctx, h, "heddle node ls", &nodes) // without it, the hosts' own roles are counted
		}
		cancel()
		hosts = append(hosts, h)
	}
	return describeState(hosts, nodes)
}

func describeState(hosts []host, nodes []node) string {
	lines := []string{"The hosts are now in this state:"}
	for _, h := range hosts {
		lines = append(lines, fmt.Sprintf("  %s: %s", h.target, describeHost(h, nodes)))
	}

	var managers []string
	for _, n := range filter(nodes, func(n node) bool { return n.Role == manager }) {
		managers = append(managers, n.Name)
	}
	for _, h := range filter(hosts, func(h host) bool { return h.Role == manager && !slices.Contains(managers, h.Name) }) {
		managers = append(managers, h.Name)
	}
	if len(managers) == 2 {
		lines = append(lines, fmt.Sprintf("The cluster has two managers, and accepts no changes if either one fails. Add the third, or run `heddle node demote %s`.", managers[1]))
	}
	return strings.Join(lines, "\n")
}

func describeHost(h host, nodes []node) string {
	admitted, isAdmitted := findNode(nodes, h.Name)
	switch {
	case h.err != nil:
		return "unknown, because " + strings.ReplaceAll(h.err.Error(), "\n", "; ")
	case h.Member:
		return fmt.Sprintf("a %s, with heddle %s", h.Role, h.Version)
	case h.runsDaemon() && isAdmitted:
		return fmt.Sprintf("heddle %s is installed, and its join as a %s is unfinished", h.Version, admitted.Role)
	case h.runsDaemon():
		return fmt.Sprintf("heddle %s is installed, but the host is not a member", h.Version)
	case h.isInstalled:
		return "heddle is installed, but its daemon does not respond"
	}
	return "heddle is not installed"
}
