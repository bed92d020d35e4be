package tracked

import (
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Pair is a client whose address is preserved, and its backend.
type Pair struct {
	Client  netip.Addr
	Backend netip.AddrPort
}

// Split counts a Pair's recently closed connections by their entrances, which are the ingress nodes and
// this node's published ports. The client uses the same source ports for each (decision 119).
type Split struct {
	Entrances int
	Closed    int
	Busiest   int // those through the entrance with the most
}

// SplitClients returns the clients that reach a backend through several entrances of a network's namespace.
func (h Host) SplitClients(ns datapath.NS) (map[Pair]Split, error) {
	type entrance struct {
		Pair
		zone uint16
		dest netip.AddrPort
	}
	closed := map[entrance]int{}
	err := h.each(ns, conntrack.Filter{}, func(f conntrack.Flow) {
		if client := f.Source.Addr(); f.IsClosed() && f.ReplyDest.Addr() == client {
			closed[entrance{Pair{client, f.Backend}, f.Zone(), f.Dest()}]++
		}
	})

	splits := map[Pair]Split{}
	for e, n := range closed {
		s := splits[e.Pair]
		splits[e.Pair] = Split{Entrances: s.Entrances + 1, Closed: s.Closed + n, Busiest: max(s.Busiest, n)}
	}
	maps.DeleteFunc(splits, func(_ Pair, s Split) bool { return s.Entrances == 1 })
	return splits, err
}

// TimeWaitRejections returns how many segments a workload's sockets in TIME_WAIT have rejected for their
// timestamps. It returns 0 if the workload no longer keeps such sockets.
func (h Host) TimeWaitRejections(workload datapath.NS) (int, error) {
	var netstat []byte
	err := h.Resolver.Do(workload, func() (err error) {
		if !sysctl.Setting("net/ipv4/tcp_max_tw_buckets=0").IsSet() {
			netstat, err = os.ReadFile("/proc/thread-self/net/netstat")
		}
		return err
	})
	return parseRejections(string(netstat)), err
}

func parseRejections(netstat string) int {
	return firstCounter(netstat, "PAWSTimewait", "PAWSEstab") // older kernels count both as the second
}

// firstCounter returns the first of the wanted counters that exists, from a line of names and one of values.
func firstCounter(table string, wanted ...string) int {
	header, rest, _ := strings.Cut(table, "\n")
	names, values := strings.Fields(header), strings.Fields(rest)
	for _, name := range wanted {
		if i := slices.Index(names, name); i >= 0 && i < len(values) {
			n, _ := strconv.Atoi(values[i])
			return n
		}
	}
	return 0
}

// Accepted returns how many TCP connections a workload has accepted.
func (h Host) Accepted(workload datapath.NS) (int, error) {
	var snmp []byte
	err := h.Resolver.Do(workload, func() (err error) {
		snmp, err = os.ReadFile("/proc/thread-self/net/snmp")
		return err
	})
	_, tcp, _ := strings.Cut(string(snmp), "Tcp:")
	return firstCounter("Tcp:"+tcp, "PassiveOpens"), err
}
