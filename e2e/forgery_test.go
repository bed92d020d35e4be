//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Spoofed frames are dropped, and counted by kind, on the sender's node. Legitimate frames are not,
// however the workload obtained its addresses.
func TestSpoofedFramesAreDropped(t *testing.T) {
	t.Parallel()
	w := common(t)
	a, b := w.Host(4), w.Host(5)
	net, second := w.network(a, "--subnet", "10.31.0.0/24", "--subnet", "fd00:31::/64"), w.network(a, "--ipv6")
	forger := w.attach(a, "forger", net)
	beside, far := w.attach(a, "beside", net), w.attach(b, "far", net)
	w.ok(a, "attach", "forger", "--network", second)
	everybody := func() {
		t.Helper()
		w.reaches(a, "forger", beside)
		w.reaches(a, "forger", far)
		w.reaches(a, "beside", forger)
		w.reaches(b, "far", forger)
	}
	everybody()
	w.sh(a, "ip -n forger link set eth0 down && ip -n forger addr del "+forger.IPv6.String()+" dev eth0 2>/dev/null; ip -n forger link set eth0 up")
	w.soon(testenv.Timeout, "repaired", func(context.Context) (err error) {
		for _, ip := range addrs(forger) {
			err = errors.Join(err, w.ping(b, "far", ip))
		}
		return err
	})
	everybody() // after duplicate address detection for the link-local address
	for _, h := range []*lab.Host{a, b} {
		if got := w.forged(h); len(got) > 0 {
			t.Fatalf("%s counted legitimate frames as spoofed: %v", h.Name(), got)
		}
	}

	station := func(e cluster.Endpoint) string {
		return fmt.Sprintf("%s,%s,%s", e.MAC, e.IPv4.Addr(), e.IPv6.Addr())
	}
	out, err := a.Output(t.Context(), in("forger", probe.Args("spoof", "-me", station(forger), "-other", station(beside),
		"-gateway", "02:68:65:64:00:01,10.31.0.1,fd00:31::1"))...)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]uint64{}
	if err := json.Unmarshal([]byte(out), &want); err != nil {
		t.Fatal(err)
	}
	delete(want, "") // legitimate frames
	if len(want) < 8 {
		t.Errorf("the probe spoofed too few kinds of frames: %v", want)
	}
	if got := w.forged(a); !maps.Equal(got, want) {
		t.Errorf("spoofed frame counters = %v, want %v", got, want)
	}
	everybody()
}

// forged returns a host's counters of spoofed frames, by kind.
func (w world) forged(h *lab.Host) map[string]uint64 {
	w.t.Helper()
	var s cluster.Status
	w.decode(h, &s, "status", "--format", "json")
	out := map[string]uint64{}
	for name, n := range s.Counters {
		if _, kind, is := strings.Cut(name, "forged by "); is {
			out[kind[strings.LastIndexByte(kind, '(')+1:len(kind)-1]] += n
		}
	}
	return out
}
