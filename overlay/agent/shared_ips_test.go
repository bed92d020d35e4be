package agent

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

var (
	shared       = netip.MustParseAddr("10.20.0.50")
	routedSubnet = netip.MustParsePrefix("192.168.50.0/24")
)

func newEnvWithAllowance() *fakeEnv {
	env := newFakeEnv()
	env.def.Allow = overlay.Allowance{Addresses: []netip.Addr{shared}, Sources: []netip.Prefix{netip.MustParsePrefix("192.168.0.0/16")}}
	return env
}

// A workload may use only what its network allows. A repeated attach updates the allowance in
// place.
func TestAllowances(t *testing.T) {
	env := newEnvWithAllowance()
	a, _ := start(t, env)
	guard := func() string {
		env.mu.Lock()
		defer env.mu.Unlock()
		return env.config.SourceGuards[0].Allows()
	}
	for _, tt := range []struct {
		allow   overlay.Allowance
		wantErr string
		guard   string
	}{
		{overlay.Allowance{}, "", " 10.20.0.2 fd00:20::2"},
		{overlay.Allowance{Addresses: []netip.Addr{netip.MustParseAddr("10.20.0.51")}}, "network update blue --allow-address 10.20.0.51", " 10.20.0.2 fd00:20::2"},
		{overlay.Allowance{Sources: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}, "network update blue --allow-source 0.0.0.0/0", " 10.20.0.2 fd00:20::2"},
		{overlay.Allowance{Addresses: []netip.Addr{shared}, Sources: []netip.Prefix{routedSubnet}}, "", " 10.20.0.2 10.20.0.50 fd00:20::2 and [192.168.50.0/24] but [10.20.0.0/24"},
	} {
		_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Allow: tt.allow})
		if tt.wantErr == "" != (err == nil) || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("attach with allowance %+v: unexpected result %v", tt.allow, err)
		}
		if got := guard(); !strings.Contains(got, tt.guard) {
			t.Errorf("%+v: the source guard allows %s", tt.allow, got)
		}
	}
	_ = a.do(t.Context(), func(st *state) { st.network(blue).def.Allow = overlay.Allowance{}; st.replan() })
	if got := guard(); strings.Contains(got, shared.String()) || strings.Contains(got, "and") {
		t.Errorf("the network no longer allows the address, but the source guard allows %s", got)
	}
}

// A shared address belongs to the workload that announced it last, on any node. A reply wins it
// only if it has no responsive owner.
func TestSharedAddressOwnership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newEnvWithAllowance()
		a, stop := start(t, env)
		macs := map[string]datapath.MAC{}
		for _, name := range []string{"one", "two"} {
			r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", Allow: overlay.Allowance{Addresses: []netip.Addr{shared}}})
			if err != nil {
				t.Fatal(err)
			}
			macs[name] = datapath.MAC(r.Endpoint.MAC)
			env.set(func() {
				if !slices.Contains(env.listenedFor, shared) {
					t.Errorf("Attach of %s returned before the listener was ready", name)
				}
			})
		}
		remote := claim(other, "remote", "10.20.0.9", overlay.MAC{2, 9})
		macs["remote"] = datapath.MAC(remote.Record.MAC)
		owner := func() (to string) {
			env.mu.Lock()
			defer env.mu.Unlock()
			for _, n := range env.config.Neighbors {
				for name, mac := range macs {
					if n.IP == shared && n.MAC == mac {
						to = name
					}
				}
			}
			return to
		}
		announce := func(name string, unsolicited bool) func() {
			return func() {
				select {
				case env.announced <- datapath.Announced{IP: shared, MAC: macs[name], Unsolicited: unsolicited}:
				case <-time.After(time.Second):
					t.Errorf("no listener received the announcement of %s", name)
				}
			}
		}
		for _, step := range []struct {
			name string
			do   func()
			wait time.Duration
			to   string
		}{
			{"no announcement yet", func() {}, 0, ""},
			{"one replies", announce("one", false), 0, "one"},
			{"two also replies", announce("two", false), 0, "one"},
			{"two announces", announce("two", true), 0, "two"},
			{"a remote workload has an older claim", func() {
				remote.Record.Taken = []overlay.Taken{{IP: shared, Turn: 1}}
				env.set(func() { env.claims = []*overlay.Claim{remote} })
				env.peersCh <- struct{}{}
			}, 0, "two"},
			{"the remote workload takes it over with a fast clock", func() {
				next := *remote
				next.Record.Taken = []overlay.Taken{{IP: shared, Turn: uint64(time.Now().Add(time.Hour).UnixMilli())}}
				env.set(func() { env.claims = []*overlay.Claim{&next} })
				env.peersCh <- struct{}{}
			}, 0, "remote"},
			{"one replies again", announce("one", false), 0, "remote"},
			{"one announces", announce("one", true), 0, "one"},
			{"one is unresponsive, with no other claimant", func() {}, 5 * time.Second, "one"},
			{"two replies while one is unresponsive", announce("two", false), 0, "two"},
		} {
			step.do()
			time.Sleep(100*time.Millisecond + step.wait)
			if got := owner(); got != step.to {
				t.Errorf("%s: the owner is %q, want %q", step.name, got, step.to)
			}
		}
		stop()
	})
}

// An announcement that waits for a busy endpoint, as on a slow disk, does not undo a later takeover.
func TestAnnouncementOfBusyEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newEnvWithAllowance()
		a, stop := start(t, env)
		defer stop()
		allow := overlay.Allowance{Addresses: []netip.Addr{shared}}
		r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "one", Network: "blue", Allow: allow})
		if err != nil {
			t.Fatal(err)
		}

		_ = a.do(t.Context(), func(st *state) { st.endpoints[r.Endpoint.ID].beginChange() })
		env.announced <- datapath.Announced{IP: shared, MAC: datapath.MAC(r.Endpoint.MAC), Unsolicited: true}
		time.Sleep(100 * time.Millisecond)

		remote := claim(other, "remote", "10.20.0.9", overlay.MAC{2, 9})
		remote.Record.Taken = []overlay.Taken{{IP: shared, Turn: uint64(time.Now().UnixMilli())}}
		env.set(func() { env.claims = []*overlay.Claim{remote} })
		env.peersCh <- struct{}{}
		_ = a.do(t.Context(), func(st *state) { st.finishChange(st.endpoints[r.Endpoint.ID]) })
		time.Sleep(time.Second)

		isRemote := func(n datapath.Neighbor) bool { return n.IP == shared && n.MAC == datapath.MAC(remote.Record.MAC) }
		env.set(func() {
			if !slices.ContainsFunc(env.config.Neighbors, isRemote) {
				t.Errorf("the remote workload does not have the address: %v", env.config.Neighbors)
			}
		})
	})
}
