package kernel

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/testenv"
)

// These rules simulate a NIC that drops the packets whose checksum it should compute. Only the
// kernel's own SYN segments have TCP options, and only the datagrams with an offloaded checksum are
// 21 bytes long.
const (
	ourFrames = "udp dport 4789 @th,312,8 "         // the inner packet's protocol
	spoilTCP  = ourFrames + "6 @th,496,4 != 5 drop" // the length of TCP's header, in words
	spoilUDP  = ourFrames + "17 @th,432,16 21 drop" // UDP's length
	spoilAll  = "udp dport 4789 drop"

	loseOneSYN = ourFrames + "6 @th,496,4 != 5 numgen inc mod 1000 == 0 drop" // as a congested path does
)

// CheckOffload reports which kinds of frames pass between two workloads.
func TestCheckOffload(t *testing.T) {
	hosts := newUnderlayHosts(t, 2)
	var nodes []*node
	ends := []datapathtest.Endpoint{{N: 1, NS: hosts[0].Workload(t, "w1")}, {N: 2, NS: hosts[1].Workload(t, "w2")}}
	for i, h := range hosts {
		o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: vtep(i), Members: []netip.Addr{vtep(1 - i)}}
		o.Endpoints = []datapathtest.Endpoint{ends[i], {N: ends[1-i].N, VTEP: vtep(1 - i)}}
		n := startNode(t, h, o)
		n.apply(t, ends[i].Owner())
		nodes = append(nodes, n)
	}
	// The UDP checks need more "port unreachable" errors than the default rate limit guarantees.
	mustInNetns(t, ends[1].NS.Path, func() error { return os.WriteFile("/proc/sys/net/ipv4/icmp_ratelimit", []byte("0"), 0) })
	try := func(ipv6 bool, timeout time.Duration) hostinfo.OffloadResult {
		t.Helper()
		from, to := ends[0].IPv4(), ends[1].IPv4()
		if ipv6 {
			from, to = ends[0].IPv6(), ends[1].IPv6()
		}
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		f, err := nodes[0].Host.CheckOffload(ctx, ends[0].NS, from, to)
		must(t, err)
		return f
	}
	all := hostinfo.OffloadResult{Echo: true, TCP: true, UDP: true, SummedTCP: true, SummedUDP: true}
	for _, ipv6 := range []bool{false, true} {
		if got := try(ipv6, testenv.Timeout); got != all {
			t.Errorf("IPv6 %v: unexpected result %+v", ipv6, got)
		}
	}
	for _, tt := range []struct {
		rules string
		want  hostinfo.OffloadResult
	}{
		{spoilTCP, hostinfo.OffloadResult{Echo: true, UDP: true, SummedTCP: true, SummedUDP: true}},
		{spoilUDP, hostinfo.OffloadResult{Echo: true, TCP: true, SummedTCP: true, SummedUDP: true}},
		{spoilTCP + "\n" + spoilUDP, hostinfo.OffloadResult{Echo: true, SummedTCP: true, SummedUDP: true}},
		{spoilAll, hostinfo.OffloadResult{}},
		{loseOneSYN, all},
	} {
		file := filepath.Join(t.TempDir(), "rules")
		must(t, os.WriteFile(file, []byte("table ip spoil {\nchain in { type filter hook prerouting priority -500;\n"+tt.rules+"\n}\n}\n"), 0o600))
		run(t, hostPath(hosts[1]), "nft", "-f", file)
		if got := try(false, 500*time.Millisecond); got != tt.want {
			t.Errorf("with %s: unexpected result %+v", tt.rules, got)
		}
		run(t, hostPath(hosts[1]), "nft", "delete", "table", "ip", "spoil")
	}
	if got := try(false, testenv.Timeout); got != all {
		t.Errorf("after removing the rules: unexpected result %+v", got)
	}
}
