package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"
)

//go:embed inspect.sh
var inspectScript string

// host is what inspect.sh reports.
type host struct {
	status // has only the name if no daemon responds

	target       string // as given in HOSTS
	arch, format string // of its package
	address      string // the one that it is likely to advertise
	firewall     string // "ufw" or "firewalld", if one is active
	usesSudo     bool
	clockOffset  time.Duration // from this machine's
	obstacles    []string      // to installing the package
}

// status is a part of `heddle status`.
type status struct {
	Version, Name, Cluster, Role, Addr string
	Member                             bool
	Problems                           []string
}

// node is a part of a row of `heddle node ls`.
type node struct{ Name, Addr, Role, Status, ManagerStatus, Version string }

func (h host) runsDaemon() bool { return h.Version != "" }

// isUp reports whether a node responds and, if it is a manager, votes.
func (n node) isUp() bool {
	return n.Status == "ready" && (n.Role != manager || n.ManagerStatus == "Leader" || n.ManagerStatus == "Reachable")
}

// inspect returns an error for a host that no plan may include.
func (in installer) inspect(target string) (host, error) {
	out, err := in.asRoot(target, `sh -ec "$(cat)" inspect `+quote(in.advertise), strings.NewReader(inspectScript))
	if err != nil {
		return host{}, fmt.Errorf("%s: %w", target, err)
	}

	lines, statusFields, hasStatus := strings.Cut(out, "\n{")
	facts := url.Values{}
	for line := range strings.Lines(lines) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		facts.Add(key, value)
	}
	seconds, err := strconv.ParseInt(facts.Get("time"), 10, 64)
	h := host{
		status: status{Name: facts.Get("name")}, target: target, arch: facts.Get("arch"), format: facts.Get("format"),
		address: facts.Get("address"), firewall: facts.Get("firewall"), usesSudo: facts.Get("sudo") != "",
		clockOffset: time.Until(time.Unix(seconds, 0)), obstacles: facts["obstacle"],
	}
	if err == nil && hasStatus {
		err = json.Unmarshal([]byte("{"+statusFields), &h.status)
	}

	switch {
	case err != nil:
		return h, fmt.Errorf("%s: failed to read the host's report %.200q: %w", target, out, err)
	case !h.runsDaemon() && facts.Has("state"):
		return h, fmt.Errorf("%s: the daemon does not respond, and %s may belong to a cluster; start the daemon, or purge heddle", target, facts.Get("state"))
	case !h.Member && h.Cluster != "": // locked or removed
		return h, fmt.Errorf("%s: %s", target, strings.Join(h.Problems, "; "))
	case !h.Member && facts.Has("missing-interface"):
		return h, fmt.Errorf("%s: interface %q not found; set ADVERTISE to one that every new host has", target, in.advertise)
	}
	return h, nil
}
