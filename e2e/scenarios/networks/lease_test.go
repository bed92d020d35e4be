//go:build linux

package networks

import (
	"errors"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// A /29 has five addresses for endpoints. A free one moves to the node that needs it, whichever
// node has leased it.
func TestSmallSubnetExhaustion(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3})
	m, a, b, c := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.Heddle(m, "network", "create", "small", "--subnet", "10.50.0.0/29")
	ok := func(h *lab.Host, args ...string) {
		t.Helper()
		if _, err := env.Do(t.Context(), h, args...); err != nil {
			t.Fatal(err)
		}
	}
	attach := func(h *lab.Host, name string) { t.Helper(); ok(h, "attach", name, "--network", "small") }
	attach(a, "a1") // each node may lease spare addresses
	attach(b, "b1")
	attach(c, "c1")
	attach(a, "a2")
	attach(b, "b2")
	_, err := env.Do(t.Context(), c, "attach", "c2", "--network", "small")
	env.CheckFailure(err, 1, []string{"no IPv4 address left"})
	_, err = env.Do(t.Context(), m, "attach", "m1", "--network", "small", "--ip", env.Endpoint(a, "a1").IPv4.Addr().String())
	env.CheckFailure(err, 1, []string{"in use by a1 on node n2"})

	ok(a, "detach", "a2") // the address stays in a's lease, unused
	attach(c, "c2")
	freed := env.Endpoint(b, "b2").IPv4.Addr().String()
	ok(b, "detach", "b2")
	ok(m, "attach", "m1", "--network", "small", "--ip", freed)
	env.CheckReachable(c, "c2", env.Endpoint(m, "m1"))
	env.CheckReachable(m, "m1", env.Endpoint(c, "c2"))

	ok(b, "detach", "b1")
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	_, err = env.Do(t.Context(), a, "attach", "a3", "--network", "small")
	env.CheckFailure(err, 1, []string{"n3", "is unreachable", "heddle node rm n3"})
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	attach(a, "a3")
	env.CheckReachable(c, "c1", env.Endpoint(a, "a3"))
	if out := env.Heddle(m, "network", "ls", "--format", "{{range .IPAM.Config}}{{.InUse}} {{.Leased}} {{.Addresses}}{{end}}"); out != "5 5 5" {
		t.Errorf("in use, leased and usable addresses = %q, want 5 of each", out)
	}
}

// An address is reused immediately by a workload on another node, while a peer that knew the old
// workload keeps sending to it.
func TestImmediateAddressReuse(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	p, a, b := env.Host(3), env.Host(4), env.Host(5)
	env.Attach(p, "peer", net)
	near := env.Attach(p, "near", net) // on the same node as the peer
	far := env.Attach(a, "far", net)
	far2 := far
	far2.Name = "far2"
	for _, move := range []struct {
		from, to *lab.Host
		old      cluster.Endpoint
		name     string
	}{{a, b, far, "far2"}, {p, a, near, "near2"}, {b, p, far2, "far3"}} {
		env.CheckReachable(p, "peer", move.old)
		gap4, gap6 := env.MeasureOutage(p, "peer", move.old.IPv4.Addr()), env.MeasureOutage(p, "peer", move.old.IPv6.Addr())
		env.Heddle(move.from, "detach", move.old.Name)
		e := env.Attach(move.to, move.name, net, "--ip", move.old.IPv4.Addr().String(), "--ip6", move.old.IPv6.Addr().String())
		env.CheckReachable(p, "peer", e)
		for _, gap := range []time.Duration{gap4(), gap6()} {
			t.Logf("%s replaced %s: no replies for %s", e.Name, move.old.Name, gap)
			// The kernel would correct a stale neighbour entry itself after 5 s at the earliest.
			if gap >= 5*time.Second {
				t.Errorf("no replies for %s; the neighbour cache was not updated", gap)
			}
		}
	}
	// A restarted daemon does not know what is in its workloads' neighbour caches.
	env.Heddle(a, "detach", "near2")
	if err := errors.Join(p.KillDaemon(), p.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.CheckReachable(p, "peer", env.Attach(b, "near3", net, "--ip", near.IPv4.Addr().String(), "--ip6", near.IPv6.Addr().String()))
}
