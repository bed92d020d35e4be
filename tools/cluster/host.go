package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"net/netip"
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
	err          error  // why nothing else is known
	arch, format string // of its package
	isInstalled  bool
	hasState     bool          // from an earlier init or join
	identity     string        // a digest of its node key, if it has one
	clockOffset  time.Duration // from this machine's
	obstacles    []string      // to installing the package
	lacks        []string      // programs that the checks use
	unsupported  []string      // features that every node needs

	listsAddresses bool // false if it lacks ip(8)
	addresses      []address
	sshAddress     netip.Addr   // at which ssh has arrived
	defaultSources []netip.Addr // of its default routes

	ports          ports
	listeners      []listener
	firewall       string // "ufw" or "firewalld", if one is active
	deniesOutgoing bool
	forwards       []string          // "iptables" and "ip6tables", if published ports need no rule of ufw there
	rules          []string          // the ports and ranges in its rules, and "heddle" for a profile
	trusted        []string          // the sources to which ufw opens every port
	zones          map[string]string // firewalld's, by interface
}

// status is a part of `heddle status`.
type status struct {
	Version, Name, Cluster, Role, Addr string
	Member                             bool
	Problems                           []string
	Ports                              []portStatus
}

type portStatus struct {
	Port uint16
	Use  string
}

// node is a part of a row of `heddle node ls`.
type node struct {
	Name, Addr, Role, Status, ManagerStatus, Version string
	Level                                            int // 0 if the node's version is unknown, or if an older CLI or leader omits the field
}

func (h host) runsDaemon() bool { return h.Version != "" }

// address returns the zero value for a node behind NAT.
func (n node) address() netip.Addr {
	a, _ := netip.ParseAddrPort(n.Addr)
	return a.Addr()
}

// isUp reports whether a node responds and, if it is a manager, votes.
func (n node) isUp() bool {
	return n.Status == "ready" && (n.Role != manager || n.ManagerStatus == "Leader" || n.ManagerStatus == "Reachable")
}

// inspectAll asks one host at a time, because ssh and sudo may prompt.
func (in installer) inspectAll(ctx context.Context, targets []string) (hosts []host) {
	for _, target := range targets {
		hosts = append(hosts, in.inspect(ctx, target))
	}
	return hosts
}

func (in installer) inspect(ctx context.Context, target string) host {
	out, err := in.asRoot(ctx, target, `sh -ec "$(cat)" inspect "$1"`, strings.NewReader(inspectScript))
	if err != nil {
		return host{target: target, err: err}
	}
	h, err := parseHost(out)
	if err != nil {
		h = host{err: fmt.Errorf("failed to read the host's report %.200q: %w", out, err)}
	}
	h.target = target
	return h
}

func parseHost(report string) (host, error) {
	lines, statusFields, hasStatus := strings.Cut(report, "\n{")
	facts := url.Values{}
	for line := range strings.Lines(lines) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		facts.Add(key, value)
	}
	seconds, err := strconv.ParseInt(facts.Get("time"), 10, 64)
	if err != nil {
		return host{}, err
	}

	h := host{
		status: status{Name: facts.Get("name")}, arch: facts.Get("arch"), format: facts.Get("format"),
		isInstalled: facts.Has("installed"), hasState: facts.Has("state"), identity: facts.Get("identity"),
		clockOffset: time.Until(time.Unix(seconds, 0)), obstacles: facts["obstacle"], unsupported: facts["unsupported"],
		lacks: facts["lacks"], deniesOutgoing: facts.Has("denies-outgoing"), forwards: facts["forwards"],
		listsAddresses: facts.Has("has-ip"), addresses: parseAddresses(facts["address"]),
		listeners: parseListeners(facts["listener"]),
		firewall:  facts.Get("firewall"), rules: facts["rule"], trusted: facts["trusted"], zones: map[string]string{},
	}
	if fields := strings.Fields(facts.Get("ssh")); len(fields) == 4 {
		h.sshAddress, _ = netip.ParseAddr(fields[2])
	}
	for _, text := range facts["default-source"] {
		source, _ := netip.ParseAddr(text)
		h.defaultSources = append(h.defaultSources, source)
	}
	for _, text := range facts["zone"] {
		link, zone, _ := strings.Cut(text, " ")
		h.zones[link] = zone
	}

	if hasStatus {
		err = json.Unmarshal([]byte("{"+statusFields), &h.status)
	}
	h.ports = parsePorts(facts, h.Ports)
	return h, err
}
