package observer

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay/observed"
)

var addr = netip.MustParseAddr("10.0.0.2")

type fakeNamespace struct {
	Namespace
	mu    sync.Mutex
	hops  []observed.Hop
	reads int
	kept  []string
}

func (f *fakeNamespace) Read() (observed.Kernel, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reads++
	links := []observed.Interface{{Name: "eth0"}, {Name: "eth1"}, {Name: "eth2"}}
	return observed.Kernel{Known: true, Interfaces: links, Defaults: f.hops, Replies: replies{addr: f.hops}}, nil
}

func (f *fakeNamespace) Keep(h observed.Hop) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.kept = append(f.kept, h.Interface)
	return nil
}

func (f *fakeNamespace) Release(ipv6 bool, except []string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.kept = slices.DeleteFunc(f.kept, func(link string) bool { return !ipv6 && !slices.Contains(except, link) })
	return nil
}

func (f *fakeNamespace) Close() {}

func (f *fakeNamespace) state() (reads int, kept string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reads, strings.Join(f.kept, " ")
}

// start returns an observer, and a function that moves the default route to a link or deletes it.
func start() (*Observer, *fakeNamespace, func(link string)) {
	f := new(fakeNamespace)
	o := New(func(func()) Namespace { return f }, func() {}, slog.New(slog.DiscardHandler))
	return o, f, func(link string) {
		f.mu.Lock()
		f.hops = nil
		if link != "" {
			f.hops = []observed.Hop{{Interface: link, Tunnel: link == "tun0"}}
		}
		f.mu.Unlock()
		o.Notify()
		time.Sleep(2 * batchDelay)
	}
}

func TestConnectionsStayOnTheirRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, f, route := start()
		check := func(step, want string) {
			t.Helper()
			if _, kept := f.state(); kept != want {
				t.Errorf("after %q: kept %q, want %q", step, kept, want)
			}
		}
		for _, step := range [][2]string{
			{"eth0", ""}, {"", ""}, {"eth1", "eth0"}, {"eth2", "eth0 eth1"}, {"eth0", "eth1 eth2"}, {"tun0", ""}, {"eth0", ""},
		} {
			route(step[0])
			check(step[0], step[1])
		}

		o.Prepare()
		check("Prepare", "eth0")
		time.Sleep(2 * moveTimeout)
		check("no move", "")

		route("eth1")
		o.Leave()
		check("Leave", "")
	})
}

func TestMissingRouteMustLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, _, route := start()
		o.Resume()
		if _, decided := o.Latest().OwnRoutes(addr); !decided {
			t.Error("a missing route does not count after a restart")
		}

		route("eth0")
		route("")
		if len(o.Latest().Replies[addr]) != 1 {
			t.Error("a missing route counts at once")
		}
		time.Sleep(2 * settleTime)
		if hops, decided := o.Latest().OwnRoutes(addr); !decided || len(hops) > 0 {
			t.Errorf("got %v, %v; want no route", hops, decided)
		}
	})
}

func TestChurnIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, f, route := start()
		const churn = 10 * time.Second
		for begin := time.Now(); time.Since(begin) < churn; {
			route("eth0")
		}
		route("eth1")
		time.Sleep(time.Hour)

		if reads, _ := f.state(); reads > readBurst+int(churn/readInterval)+2 {
			t.Errorf("read %d times", reads)
		}
		if got := o.Latest().Defaults; got[0].Interface != "eth1" {
			t.Errorf("the last change was missed: %v", got)
		}
	})
}
