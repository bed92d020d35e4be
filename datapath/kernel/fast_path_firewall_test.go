package kernel

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/wake"
)

// A rule for one node applies to that node's packets, and leaves the others on the second stage.
// Before Linux 6.6, all nodes stay on the first stage.
func TestHostBypassExcludesOneNode(t *testing.T) {
	t.Parallel()
	stage := bestStage()
	l := newFastLab(t, stage)
	l.b.o.Members = append(l.b.o.Members, vtep(2))
	l.b.setDesired(t, l.b.o.WithEgress())
	host := hostPath(l.b.host)
	run(t, host, "sh", "-ec", "ip rule add pref 9 lookup local; ip rule del pref 0") // makes room for a rule
	waitForPath := func(want string) {
		t.Helper()
		if stage == fastpath.FirstStage {
			want = "first stage"
		}
		waitFor(t, want, func() bool { return strings.HasPrefix(l.b.path().String()+".", want) })
	}
	const table, noTable = "nft 'table ip other { chain c { type filter hook ", "nft delete table ip other"
	for _, c := range []struct {
		do, undo, reason string
		from, to         datapathtest.Endpoint
	}{
		{table + "input priority 0; ip saddr %s drop; }; }'", noTable, "firewall chain", l.local, l.remote},
		{table + "output priority 0; ip daddr %s drop; }; }'", noTable, "firewall chain", l.remote, l.local},
		{"ip rule add pref 1 from %s ipproto udp blackhole", "ip rule del pref 1", "a routing rule", l.local, l.remote},
	} {
		run(t, host, "sh", "-ec", fmt.Sprintf(c.do, vtep(2)))
		waitForPath(fmt.Sprintf("second stage: except %s: %s", vtep(2), c.reason))
		if got := l.stageTaken(t, l.remote.IPv4(), 9); got != stage {
			t.Errorf("%s: another node's packets take stage %d, want %d", c.do, got, stage)
		}
		run(t, host, "sh", "-ec", c.undo)
		waitForPath("second stage.")

		// The rule is added while the daemon is stopped, and its maps still allow the node.
		l.b.stopFast()
		run(t, host, "sh", "-ec", fmt.Sprintf(c.do, vtep(0)))
		l.b.startFast(t, fastpath.Object())
		waitForPath(fmt.Sprintf("second stage: except %s: %s", vtep(0), c.reason))
		if deliversDatagram(t, c.from, c.to, c.to.IPv4(), 9, shortTimeout) {
			t.Errorf("%s: a datagram bypassed the rule", c.do)
		}
		run(t, host, "sh", "-ec", c.undo)
		waitForPath("second stage.")
	}
}

// stalledReconciler makes Wait block, and signals that it does, while stalled is set.
type stalledReconciler struct {
	fastpath.Reconciler
	stalled atomic.Bool
	waiting wake.Signal
}

func (r *stalledReconciler) Wait(ctx context.Context, generation uint64, owners ...datapath.Owner) error {
	if r.stalled.Load() {
		r.waiting.Send()
		<-ctx.Done()
	}
	return r.Reconciler.Wait(ctx, generation, owners...)
}

func TestHostBypassEndsWhileReconcilerIsBusy(t *testing.T) {
	n := newFastLab(t, bestStage()).b
	n.stopFast()
	r := &stalledReconciler{Reconciler: n.loop, waiting: wake.New()}
	cfg := fastpath.Config{Places: n.resolver, Dir: n.pins, Object: fastpath.Object()}
	n.fast = fastpath.New(r, n.Kernel, cfg, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { n.fast.Run(t.Context()) })
	must(t, n.fast.Sync(t.Context()))
	r.stalled.Store(true)
	running.Go(func() { n.fast.Sync(t.Context()) })
	<-r.waiting
	run(t, hostPath(n.host), "nft", "table ip other { chain c { type filter hook input priority 0; policy drop; }; }")
	waitFor(t, "the first stage", func() bool { return strings.Contains(n.path().String(), "ip other c") })
}

// A bridge as the underlay allows the second stage, except with br_netfilter before Linux 6.15.
// Firewalls in the workload and on the bridge work at either stage.
func TestHostBypassOnBridge(t *testing.T) {
	t.Parallel()
	stage := bestStage()
	l := newFastLab(t, stage)
	host := hostPath(l.b.host)
	run(t, host, "sh", "-ec", fmt.Sprintf(`mac=$(ip -br link show eth0 | grep -Eo '(..:){5}..')
		ip link add lan address $mac type bridge; ip addr flush eth0; ip link set eth0 master lan
		ip addr add %s/24 dev lan; ip link set lan up`, vtep(1)))
	must(t, l.b.fast.Sync(t.Context()))
	_, err := inNetns(t, host, func() (os.FileInfo, error) { return os.Stat("/proc/sys/net/bridge") })
	if brNetfilter := err == nil; stage == fastpath.SecondStage && brNetfilter && !hostinfo.ScrubsRedirects() {
		stage = fastpath.FirstStage
		waitFor(t, "the path to name the required version", func() bool {
			return strings.Contains(l.b.path().String(), "requires Linux 6.15")
		})
	}
	waitFor(t, fmt.Sprint("packets to take stage ", int(stage)), func() bool {
		return deliversDatagram(t, l.local, l.remote, l.remote.IPv4(), 9, shortTimeout) && l.stageTaken(t, l.remote.IPv4(), 9) == stage
	})
	transfer(t, l.local, l.remote, l.remote.IPv4())

	// A stateful firewall in the workload must not see the outer packet's conntrack state.
	run(t, l.remote.NS.Path, "nft", "table ip own { chain c { type filter hook input priority 0; ct state untracked drop; }; }")
	if !deliversDatagram(t, l.local, l.remote, l.remote.IPv4(), 9, longTimeout) {
		t.Error("a datagram arrived untracked")
	}
	run(t, host, "nft", `table bridge other {
		chain in { type filter hook input priority 0; udp dport 4789 drop; }
		chain out { type filter hook output priority 0; udp dport 4789 drop; }
	}`)
	if deliversDatagram(t, l.local, l.remote, l.remote.IPv4(), 9, shortTimeout) || deliversDatagram(t, l.remote, l.local, l.local.IPv4(), 9, shortTimeout) {
		t.Error("a datagram bypassed the bridge's rules")
	}
}
