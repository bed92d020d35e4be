//go:build linux

// Package matrix tests every node-local driver with every address family, concurrently on one host,
// in namespaces or in QEMU.
//
// Each driver's parent interface is a separate veth, called a cable. Its other end is in the
// namespace "site", which stands in for the segment's router and other hosts.
package matrix

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/e2e/probe"
)

// Host is where commands run.
type Host interface {
	Output(ctx context.Context, args ...string) (string, error)
}

// Driver is a driver in one of its modes.
type Driver struct {
	Name     string
	Options  []string // network options, except parent
	Isolated bool     // workloads cannot reach each other
	Single   bool     // a parent supports only one workload
	Tagged   bool     // the parent is VLAN 10 of the cable
	Routed   bool     // the site reaches workloads by a route through the host
	NoParent bool     // the network has no parent option
}

// Drivers work on every kernel that heddle supports. ModuleDrivers need additional modules, which
// Debian's kernel has.
var (
	Drivers = []Driver{
		{Name: "bridge", NoParent: true},
		{Name: "bridge", NoParent: true, Isolated: true, Options: []string{"icc=false"}},
		{Name: "macvlan"},
		{Name: "macvlan", Options: []string{"mode=private"}, Isolated: true},
		{Name: "macvlan", Options: []string{"macvlan_mode=vepa"}, Isolated: true},
		{Name: "macvlan", Options: []string{"mode=passthru"}, Single: true},
		{Name: "macvlan", NoParent: true},
	}
	ModuleDrivers = []Driver{
		{Name: "macvlan", Tagged: true},
		{Name: "ipvlan"},
		{Name: "ipvlan", Tagged: true},
		{Name: "ipvlan", Options: []string{"ipvlan_flag=private"}, Isolated: true},
		{Name: "ipvlan", Options: []string{"flag=vepa"}, Isolated: true},
		{Name: "ipvlan", Options: []string{"mode=l3"}, Routed: true},
		{Name: "ipvlan", Options: []string{"ipvlan_mode=l3s"}, Routed: true},
		{Name: "ipvlan", NoParent: true},
	}
)

// Matrix is one network for each combination of driver and address families.
type Matrix struct {
	host    Host
	program string
	cells   []cell
}

// cell is one network.
type cell struct {
	Driver
	n, cable int
	families string // 4, 6 or 46
}

// Families are the address family combinations: IPv4, IPv6 and dual-stack.
var Families = []string{"4", "6", "46"}

// New returns a Matrix without changing the host. program is the path, on the host, of a binary
// that calls probe.Main.
func New(h Host, program string, drivers []Driver, families []string) *Matrix {
	m := &Matrix{host: h, program: program}
	for i, d := range drivers {
		for _, f := range families {
			c := cell{Driver: d, n: len(m.cells) + 1, families: f, cable: i * len(families)}
			if d.Single {
				c.cable = c.n // not shared
			}
			m.cells = append(m.cells, c)
		}
	}
	return m
}

func (c cell) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s %s IPv%s", c.Name, strings.Join(c.Options, " "),
		strings.Join(strings.Split(c.families, ""), "+IPv")))
}

func (c cell) network() string           { return fmt.Sprintf("net%d", c.n) }
func (c cell) workload(of string) string { return fmt.Sprintf("%s%d", of, c.n) }
func (c cell) link() string              { return fmt.Sprintf("cable%d", c.cable) }
func (c cell) end() string               { return fmt.Sprintf("end%d", c.cable) }

// subnets returns a format string for each subnet, with a verb for the host part.
func (c cell) subnets() (all []string) {
	if strings.Contains(c.families, "4") {
		all = append(all, fmt.Sprintf("10.150.%d.%%s", c.n))
	}
	if strings.Contains(c.families, "6") {
		all = append(all, fmt.Sprintf("fd15:%d::%%s", c.n))
	}
	return all
}

func prefix(subnet, host string) string {
	if strings.Contains(subnet, ":") {
		return fmt.Sprintf(subnet, host) + "/64"
	}
	if host == "" {
		host = "0"
	}
	return fmt.Sprintf(subnet, host) + "/24"
}

// sh runs shell commands, all of which must succeed.
func (m *Matrix) sh(ctx context.Context, lines ...string) error {
	if _, err := m.host.Output(ctx, "sh", "-ec", strings.Join(lines, "\n")); err != nil {
		return err
	}
	return nil
}

// CreateParents creates the cables and the site. It must be called again after a reboot.
func (m *Matrix) CreateParents(ctx context.Context) error {
	var here, site []string // lines for ip -batch
	add := func(to *[]string, format string, args ...any) {
		*to = append(*to, fmt.Sprintf(format, args...))
	}
	add(&site, "link set lo up")
	laid := map[int]bool{}
	for _, c := range m.cells {
		if c.NoParent {
			continue
		}
		link, end := c.link(), c.end()
		if !laid[c.cable] {
			laid[c.cable] = true
			add(&here, "link add %s type veth peer name %s netns site", link, end)
			add(&here, "link set %s up", link)
			add(&site, "link set %s up", end)
			if c.Tagged {
				add(&site, "link add link %s name %s.10 type vlan id 10", end, end)
				add(&site, "link set %s.10 up", end)
			}
			if c.Routed {
				add(&here, "addr add 10.151.%d.1/24 dev %s", c.cable, link)
				add(&here, "addr add fd16:%d::1/64 dev %s nodad", c.cable, link)
				add(&site, "addr add 10.151.%d.2/24 dev %s", c.cable, end)
				add(&site, "addr add fd16:%d::2/64 dev %s nodad", c.cable, end)
			}
		}
		if c.Tagged {
			end += ".10"
		}
		for _, s := range c.subnets() {
			six := strings.Contains(s, ":")
			switch {
			case c.Routed && six:
				add(&site, "route add %s via fd16:%d::1", prefix(s, ""), c.cable)
			case c.Routed:
				add(&site, "route add %s via 10.151.%d.1", prefix(s, ""), c.cable)
			case six:
				add(&site, "addr add %s dev %s nodad", prefix(s, "1"), end)
			default:
				add(&site, "addr add %s dev %s", prefix(s, "1"), end)
			}
		}
	}
	batch := func(flags string, lines []string) string {
		return "ip " + flags + " -batch - <<END\n" + strings.Join(lines, "\n") + "\nEND"
	}
	return m.sh(ctx, "ip netns add site", batch("", here), batch("-n site", site))
}

// RemoveParents removes the cables and the site.
func (m *Matrix) RemoveParents(ctx context.Context) error {
	return m.sh(ctx, "ip netns del site",
		"while ip -o link | grep -q ' cable[0-9]'; do sleep 0.1; done")
}

// Attach creates the networks and attaches their workloads.
func (m *Matrix) Attach(ctx context.Context) error {
	return m.each(func(c cell) error {
		create := []string{"heddle", "network", "create", c.network(), "-d", c.Name}
		if !strings.Contains(c.families, "4") {
			create = append(create, "--ipv4=false")
		}
		for _, s := range c.subnets() {
			create = append(create, "--subnet", prefix(s, ""))
		}
		if !c.NoParent {
			create = append(create, "-o", "parent="+c.link()+map[bool]string{true: ".10"}[c.Tagged])
		}
		for _, o := range c.Options {
			create = append(create, "-o", o)
		}
		_, err := m.host.Output(ctx, create...)
		for _, w := range c.workloads() {
			if err == nil {
				_, err = m.host.Output(ctx, "heddle", "attach", w, "--network", c.network())
			}
		}
		return err
	})
}

func (c cell) workloads() []string {
	if c.Single {
		return []string{c.workload("a")}
	}
	return []string{c.workload("a"), c.workload("b")}
}

// Check verifies that the open paths pass packets and that the others do not.
func (m *Matrix) Check(ctx context.Context) error {
	var errs []error
	args, passes := []string{m.program, probe.Command, "reach"}, map[string]bool{}
	for _, c := range m.cells {
		for _, p := range c.paths() {
			args = append(args, p.String())
		}
	}
	out, err := m.host.Output(ctx, args...)
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		passes[strings.TrimSpace(line)] = true
	}
	for _, c := range m.cells {
		for _, p := range c.paths() {
			if passes[p.String()] != p.open {
				errs = append(errs, fmt.Errorf("%s: path %s: reachable is %v, want the opposite", c, p,
					!p.open))
			}
		}
	}
	return errors.Join(errs...)
}

// path leads from a namespace to an address.
type path struct {
	from, to string
	open     bool // packets must pass
}

func (p path) String() string { return p.from + "=" + p.to }

func (c cell) paths() (all []path) {
	for _, s := range c.subnets() {
		a, b, site := fmt.Sprintf(s, "2"), fmt.Sprintf(s, "3"), fmt.Sprintf(s, "1")
		if c.Routed {
			site = fmt.Sprintf("10.151.%d.2", c.cable)
			if strings.Contains(s, ":") {
				site = fmt.Sprintf("fd16:%d::2", c.cable)
			}
		}
		if !c.Single {
			all = append(all, path{c.workload("a"), b, !c.Isolated},
				path{c.workload("b"), a, !c.Isolated})
		}
		if !c.NoParent {
			all = append(all, path{c.workload("a"), site, true}, path{"site", a, true})
		}
	}
	return all
}

// Drift removes the addresses of each network's first workload and the interface of its last.
func (m *Matrix) Drift(ctx context.Context) error {
	var lines []string
	for _, c := range m.cells {
		all := c.workloads()
		lines = append(lines, "ip -n "+all[0]+" addr flush dev eth0 scope global",
			"ip -n "+all[len(all)-1]+" link del eth0")
	}
	return m.sh(ctx, lines...)
}

// Detach detaches all workloads and removes the networks.
func (m *Matrix) Detach(ctx context.Context) error {
	return m.each(func(c cell) error {
		for _, w := range c.workloads() {
			if _, err := m.host.Output(ctx, "heddle", "detach", w); err != nil {
				return err
			}
		}
		_, err := m.host.Output(ctx, "heddle", "network", "rm", c.network())
		return err
	})
}

// each runs step for all cells concurrently and joins the errors.
func (m *Matrix) each(step func(cell) error) error {
	errs := make([]error, len(m.cells))
	var all sync.WaitGroup
	for i, c := range m.cells {
		all.Go(func() {
			if err := step(c); err != nil {
				errs[i] = fmt.Errorf("%s: %w", c, err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}
