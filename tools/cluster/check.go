package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const maxClockOffset = time.Hour // the limit of `heddle join`

// namePattern matches what overlay.ValidateName accepts.
var namePattern = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}$`)

// refuse records a reason not to change any host.
func (p *plan) refuse(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	if !slices.ContainsFunc(p.refusals, func(other error) bool { return other.Error() == err.Error() }) {
		p.refusals = append(p.refusals, err)
	}
}

// warn records what may stop a join.
func (p *plan) warn(format string, args ...any) {
	if warning := "warning: " + fmt.Sprintf(format, args...); !slices.Contains(p.remarks, warning) {
		p.remarks = append(p.remarks, warning)
	}
}

// checkHost records every reason for which a host cannot be in the cluster, except for its network.
func (p *plan) checkHost(h host, earlier []host) {
	if h.err != nil {
		p.refuse("%s: %w", h.target, h.err)
		return
	}

	for _, other := range earlier {
		switch {
		case other.err == nil && other.Name == h.Name:
			p.refuse("%s and %s have the same host name, %q; list each host once, or rename one with `hostnamectl set-hostname`", other.target, h.target, h.Name)
		case h.identity != "" && other.identity == h.identity:
			p.refuse("%s and %s have the same node identity, because one is a copy of the other's disk; purge heddle on one of them", other.target, h.target)
		}
	}

	switch {
	case h.Member:
	case !h.runsDaemon() && h.hasState:
		p.refuse("%s: the daemon does not respond, and /var/lib/heddle may belong to a cluster; start the daemon, or purge heddle", h.target)
	case h.Cluster != "": // locked or removed
		p.refuse("%s: %s", h.target, strings.Join(h.Problems, "; "))
	default:
		p.checkNewHost(h)
	}
}

func (p *plan) checkNewHost(h host) {
	if !namePattern.MatchString(h.Name) {
		p.refuse("%s: invalid host name %q; set one with `hostnamectl set-hostname` that has at most 63 letters, digits, '_', '.' and '-', and begins with a letter or digit",
			h.target, h.Name)
	}
	if _, isListed := findNode(p.nodes, h.Name); isListed && h.identity == "" { // with an identity, it may be an interrupted join
		p.refuse("%s: the cluster already has a node named %q; rename the host, or run `heddle node rm %[2]s` if that node is gone", h.target, h.Name)
	}
	if offset := (h.clockOffset - p.seed.clockOffset).Abs(); offset > maxClockOffset && p.seed.err == nil {
		p.refuse("%s: its clock differs from that of %s by %v; run `timedatectl set-ntp true` on both", h.target, p.seed.target, offset.Round(time.Minute))
	}
	if len(h.lacks) > 0 {
		p.warn("%s: its kernel, ports or paths were not fully checked, because it lacks %s", h.target, strings.Join(h.lacks, ", "))
	}
	for _, feature := range h.unsupported {
		p.refuse("%s: %s", h.target, feature)
	}
}

// checkQuorum refuses to add hosts to a cluster that cannot record them.
func (p *plan) checkQuorum() {
	managers := filter(p.nodes, func(n node) bool { return n.Role == manager && n.ManagerStatus != "Joining" })
	up := filter(managers, node.isUp)
	hasLeader := slices.ContainsFunc(managers, func(n node) bool { return n.ManagerStatus == "Leader" })
	if len(p.joins) > 0 && len(managers) > 0 && !hasLeader && 2*len(up) <= len(managers) {
		p.refuse("only %d of the cluster's %d managers are ready, so no host can join; start the others, or see `heddle doctor` on %s", len(up), len(managers), p.seed.target)
	}
}

// checkLevels refuses to upgrade a cluster with a node that the new version does not work with, whether HOSTS
// names it or not. A node that is down may have no known version, and then does not count.
func (p *plan) checkLevels() {
	var old []string
	for _, n := range p.nodes {
		if n.Level < overlay.MinLevel && (n.Version != "" || n.isUp()) {
			old = append(old, n.Name)
		}
	}
	if len(old) > 0 {
		p.refuse("cannot upgrade one node at a time: %s must support feature level %d, but `heddle node ls` on %s does not report that; %s",
			overlay.Several(old), overlay.MinLevel, p.seed.target, overlay.UpgradeAdvice)
	}
}
