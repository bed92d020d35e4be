//go:build linux

package lab

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
)

// faults are the switch's drop rules. Each change rewrites the whole nftables table.
type faults struct {
	drops []dropRule
	loss  map[string]int // percentage by port, in each direction
}

type dropRule struct {
	from, to []string // ports
	match    string   // an nft match; "" matches everything
}

// Partition drops all traffic between two groups of hosts, in addition to existing faults. Their
// links stay up.
func (l *Lab) Partition(a, b []*Host) error { return l.dropBetween(a, b, "") }

func (l *Lab) dropBetween(a, b []*Host, match string) error {
	return l.fault(func(f *faults) {
		f.drops = append(f.drops, dropRule{ports(a), ports(b), match}, dropRule{ports(b), ports(a), match})
	})
}

// PartitionOneWay drops traffic in one direction only.
func (l *Lab) PartitionOneWay(from, to []*Host) error {
	return l.fault(func(f *faults) {
		f.drops = append(f.drops, dropRule{from: ports(from), to: ports(to)})
	})
}

// ClosePort drops traffic from some hosts to a UDP port of others, like a firewall between them.
func (l *Lab) ClosePort(port int, from, to []*Host) error {
	return l.fault(func(f *faults) {
		f.drops = append(f.drops, dropRule{ports(from), ports(to), fmt.Sprintf("udp dport %d ", port)})
	})
}

// The default UDP ports of the data path.
const (
	VXLANPort           = 4789
	WireGuardPort       = 5379
	SecondWireGuardPort = 5381
)

// BlockPorts drops traffic to some UDP ports between two groups of hosts, in both directions.
func (l *Lab) BlockPorts(a, b []*Host, udp ...int) error {
	var numbers []string
	for _, port := range udp {
		numbers = append(numbers, fmt.Sprint(port))
	}
	return l.dropBetween(a, b, "udp dport "+set(numbers)+" ")
}

// LossBetween is like Partition, but randomly drops 1 to 99 percent of the frames.
func (l *Lab) LossBetween(a, b []*Host, percent int) error {
	return l.dropBetween(a, b, fmt.Sprintf("numgen random mod 100 < %d ", percent))
}

// Loss randomly drops a percentage of the frames that the host sends and receives. 0 disables it.
func (l *Lab) Loss(h *Host, percent int) error {
	if percent < 0 || percent > 100 {
		return fmt.Errorf("lab: invalid loss of %d percent; use 0 to 100", percent)
	}
	return l.fault(func(f *faults) {
		if f.loss == nil {
			f.loss = map[string]int{}
		}
		f.loss[h.port()] = percent
	})
}

// EndPartitions removes all partitions. Unlike Heal, it does not start a process for each host.
func (l *Lab) EndPartitions() error { return l.fault(func(f *faults) { f.drops = nil }) }

// Heal removes all partitions and packet loss, and reconnects all hosts.
func (l *Lab) Heal() error {
	err := l.fault(func(f *faults) { *f = faults{} })
	for _, h := range l.hosts {
		err = errors.Join(err, l.Join(h))
	}
	return err
}

// Cut disconnects the host from the switch or its router, so that its interface loses carrier. The
// hosts behind a router that is cut still reach each other.
func (l *Lab) Cut(h *Host) error { return l.upstreamOf(h, "link set "+h.port()+" down\n") }

// Join reconnects a host after Cut.
func (l *Lab) Join(h *Host) error { return l.upstreamOf(h, "link set "+h.port()+" up\n") }

// upstreamOf runs ip(8) commands in the namespace that has the host's port.
func (l *Lab) upstreamOf(h *Host, lines string) error {
	if router, _ := h.site(); router != nil {
		return router.ip(lines)
	}
	return ipBatch(l.sw, lines)
}

// SetMTU changes the MTU of the host's underlay interface and of its switch port.
func (l *Lab) SetMTU(h *Host, mtu int) error {
	if err := l.upstreamOf(h, fmt.Sprintf("link set %s mtu %d\n", h.port(), mtu)); err != nil {
		return err
	}
	return h.ip(fmt.Sprintf("link set eth0 mtu %d\n", mtu))
}

func (l *Lab) fault(change func(*faults)) error {
	if _, err := exec.LookPath("nft"); err != nil {
		return errors.New("lab: nft not found; apt-get install nftables")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.faults)
	rules := l.faults.rules()
	return inNetNS(l.sw, func() error { return runWithStdin(rules, "nft", "-f", "-") })
}

// rules returns the nft script that replaces the switch's table.
func (f faults) rules() string {
	var b strings.Builder
	b.WriteString("table bridge faults\ndelete table bridge faults\ntable bridge faults {\nchain forward {\n")
	b.WriteString("type filter hook forward priority 0; policy accept;\n")
	for _, c := range f.drops {
		fmt.Fprintf(&b, "iifname %s oifname %s %scounter drop\n", set(c.from), set(c.to), c.match)
	}
	for port, p := range f.loss {
		chance := fmt.Sprintf("numgen random mod 100 < %d", p)
		if p == 100 {
			chance = "" // nft rejects a comparison that is always true
		}
		for _, dir := range []string{"iifname", "oifname"} {
			fmt.Fprintf(&b, "%s %s %s counter drop\n", dir, port, chance)
		}
	}
	b.WriteString("}\n}\n")
	return b.String()
}

func set(ports []string) string { return "{ " + strings.Join(ports, ", ") + " }" }

func ports(hosts []*Host) []string {
	var out []string
	for _, h := range hosts {
		out = append(out, h.port())
	}
	return out
}
