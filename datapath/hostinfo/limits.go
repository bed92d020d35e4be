package hostinfo

import (
	"os"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/datapath"
)

// ShaperDropped returns how many packets each shaper in a namespace has dropped, by link name.
func (h *Host) ShaperDropped(ns datapath.NS) (map[string]uint64, error) {
	queues, err := h.ShaperQueues(ns)
	dropped := map[string]uint64{}
	for link, q := range queues {
		dropped[link] = q.Dropped
	}
	return dropped, err
}

// ShaperQueue is the state of a shaper's queue.
type ShaperQueue struct {
	Dropped uint64 // packets, so far
	Backlog uint64 // bytes that are waiting
}

// ShaperQueues returns the queues of the shapers in a namespace, by link name.
func (h *Host) ShaperQueues(ns datapath.NS) (map[string]ShaperQueue, error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return nil, err
	}
	qdiscs, err := c.Shapers()

	queues := map[string]ShaperQueue{}
	for _, l := range links {
		if q, shaped := qdiscs[l.Index]; shaped {
			queues[l.Name] = ShaperQueue{Dropped: q.Dropped, Backlog: q.Backlog}
		}
	}
	return queues, err
}

// MulticastSent returns about how many multicast and broadcast packets a namespace has sent, without
// those of neighbor discovery and MLD. The kernel counts IPv4 only for the whole namespace, and IPv6
// for the given link.
func (h *Host) MulticastSent(ns datapath.NS, link string) (ipv4, ipv6 uint64, err error) {
	var netstat, snmp6 []byte
	err = h.resolver.Do(ns, func() (err error) {
		snmp6, _ = os.ReadFile("/proc/thread-self/net/dev_snmp6/" + link) // missing without IPv6
		netstat, err = os.ReadFile("/proc/thread-self/net/netstat")
		return err
	})
	return groupPackets4(string(netstat)), groupPackets6(string(snmp6)), err
}

// groupPackets4 returns the multicast and broadcast packets sent according to /proc/net/netstat, in
// which a line of names precedes each line of values.
func groupPackets4(netstat string) (sent uint64) {
	var names []string
	for line := range strings.Lines(netstat) {
		if !strings.HasPrefix(line, "IpExt:") {
			continue
		}
		if names == nil {
			names = strings.Fields(line)
			continue
		}

		for i, value := range strings.Fields(line) {
			if i < len(names) && (names[i] == "OutMcastPkts" || names[i] == "OutBcastPkts") {
				n, _ := strconv.ParseUint(value, 10, 64)
				sent += n
			}
		}
	}
	return sent
}

// groupPackets6 returns the multicast packets sent according to a file in /proc/net/dev_snmp6, less
// control traffic. Some neighbor discovery is unicast, so the result may be too low.
func groupPackets6(snmp6 string) uint64 {
	var all, control uint64
	for line := range strings.Lines(snmp6) {
		name, value, _ := strings.Cut(strings.Join(strings.Fields(line), " "), " ")
		n, _ := strconv.ParseUint(value, 10, 64)

		switch name {
		case "Ip6OutMcastPkts":
			all = n
		case "Icmp6OutGroupMembResponses", "Icmp6OutGroupMembReductions", "Icmp6OutMLDv2Reports",
			"Icmp6OutRouterSolicits", "Icmp6OutNeighborSolicits", "Icmp6OutNeighborAdvertisements",
			"Ip6OutDiscards":
			control += n
		}
	}
	return all - min(all, control)
}
