package docker

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestFailureSurvivesAsText(t *testing.T) {
	for err, want := range map[error]Failure{
		overlay.Errorf(overlay.Unavailable, "no manager"):                                    NotReady,
		context.DeadlineExceeded:                                                             NotReady,
		errPluginUnavailable("plugin dhcp: %w", context.Canceled):                            NotReady,
		errPluginUnavailable("plugin dhcp: %w", context.DeadlineExceeded):                    Failed,
		overlay.Errorf(overlay.Exhausted, "no address"):                                      Failed,
		overlay.Errorf(overlay.NotMember, "removed"):                                         Failed,
		overlay.Errorf(overlay.NotFound, "no interface heddle.sock"):                         Failed,
		overlay.Errorf("a later kind", "unknown"):                                            Failed,
		errors.New("input/output error"):                                                     Failed,
		overlay.Errorf(overlay.InUse, "port 80"):                                             Refused,
		overlay.Errorf(overlay.Invalid, "the tag heddle.sock"):                               Refused,
		overlay.CodeNodeNotActive.Errorf(overlay.Denied, "n1 does not accept new endpoints"): NotActive,
	} {
		for _, method := range startMethods {
			if text := markedText(method, err); FailureIn(text) != want || WithoutMark(text) != err.Error() {
				t.Errorf("%s: %q has cause %d, want %d", method, text, FailureIn(text), want)
			}
		}
	}
}

func (n *fakeNode) EngineStart(context.Context) EngineStart { return n.engine }

func TestEarlyFailuresAreDated(t *testing.T) {
	noPlugin, full := overlay.Errorf(overlay.NotFound, "no IPAM driver"), overlay.Errorf(overlay.Exhausted, "no address")
	for name, c := range map[string]struct {
		err    error
		engine EngineStart
		want   bool
	}{
		"at boot":                  {noPlugin, EngineStart{Age: time.Second, IsRestoring: true}, true},
		"by a unit after Docker's": {noPlugin, EngineStart{Age: RepeatTime - time.Second}, true},
		"later":                    {noPlugin, EngineStart{Age: RepeatTime}, false},
		"later, in a new daemon":   {noPlugin, EngineStart{Age: time.Hour, IsRestoring: true}, false},
		"by an unknown process":    {noPlugin, EngineStart{}, false},
		"full at boot":             {full, EngineStart{Age: time.Second, IsRestoring: true}, true},
		"full for a user":          {full, EngineStart{Age: time.Second}, false},
		"refused at boot":          {overlay.Errorf(overlay.InUse, "taken"), EngineStart{Age: time.Second, IsRestoring: true}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, d := driverWithNetwork(t)
			d.queueForReuse("a1", netip.MustParseAddr("10.9.0.7"))
			n.reuseErr, n.engine = c.err, c.engine
			_, text := post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24"}`)
			at, got := EarlyFailureIn(text)
			if got != c.want || got && !at.Equal(time.Now()) || FailureIn(text) != failureOf(c.err) || !strings.HasSuffix(WithoutMark(text), c.err.Error()) {
				t.Errorf("%s: %s is early: %t, want %t", name, text, got, c.want)
			}
		})
	}
}

func TestRepetitionsOutlastTheDaemonButNotTheEngine(t *testing.T) {
	n, d := driverWithNetwork(t)
	if err := d.SaveRepetitions(map[string]Repetition{"c": {Until: time.Now()}}); err != nil {
		t.Fatal(err)
	}
	if d = newDriver(t, n); len(d.Repetitions()) != 1 {
		t.Errorf("the next daemon has %v, want one", d.Repetitions())
	}
	if post(t, d, "Plugin.Activate", ""); len(d.Repetitions()) > 0 {
		t.Errorf("the next engine has %v, want none", d.Repetitions())
	}
}

func (n *fakeNode) JoinFailed(context.Context, Joining, map[string]string) bool { return n.isChanged }

func TestOnlyRecordedSettingsAreReconnected(t *testing.T) {
	for _, isChanged := range []bool{false, true} {
		n, d := driverWithNetwork(t)
		n.isChanged = isChanged
		refuse := d.notingFailure(func(context.Context, endpointRequest) (any, error) {
			return nil, overlay.Errorf(overlay.InUse, "port 80")
		})
		_, err := refuse(t.Context(), endpointRequest{NetworkID: net1, EndpointID: ep1})
		first, second := markedText(joinMethods[0], err), markedText(joinMethods[0], err)
		if MayReconnect(first) == isChanged || FailureIn(first) != Refused || !isChanged && first == second {
			t.Errorf("changed %t: got the errors %q and %q", isChanged, first, second)
		}
	}
	if text := "port 80 [refused by heddle]"; MayReconnect(text) {
		t.Errorf("an older release's %q allows a reconnection", text)
	}
}

// A node that is locked or starting has neither networks nor an agent, like one that has left its cluster.
func TestMissingStateIsTemporaryOnlyIfNotReady(t *testing.T) {
	locked := overlay.Errorf(overlay.Unavailable, "locked")
	for unready, want := range map[error]Failure{locked: NotReady, nil: Failed} {
		for name, lose := range map[string]func(*fakeNode){
			"networks": func(n *fakeNode) { clear(n.networks) },
			"agent":    func(n *fakeNode) { n.reuseErr = overlay.Errorf(overlay.NotMember, "not in a cluster") },
		} {
			n, d := driverWithNetwork(t)
			d.queueForReuse("a1", netip.MustParseAddr("10.9.0.7"))
			n.unready = unready
			lose(n)
			if got := failureOfCall(t, d, "IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24"}`); got != want {
				t.Errorf("without its %s, and with the error %v: got cause %d, want %d", name, unready, got, want)
			}
		}
	}
}

func TestCallsThatOutliveTheirDaemonAreTemporary(t *testing.T) {
	_, d := driverWithNetwork(t)
	ids := `"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"`
	for method, body := range map[string]string{
		"NetworkDriver.CreateEndpoint":              "",
		"NetworkDriver.Join":                        `{` + ids + `,"SandboxKey":"/x"}`,
		"NetworkDriver.ProgramExternalConnectivity": `{` + ids + `,"Options":{"com.docker.network.portmap":[{"Proto":6,"Port":80}]}}`,
	} {
		if got := failureOfCall(t, d, method, body); got != NotReady {
			t.Errorf("%s: got cause %d, want %d", method, got, NotReady)
		}
	}
}

func failureOfCall(t *testing.T, d *Driver, method, body string) Failure {
	t.Helper()
	_, answer := post(t, d, method, body)
	return FailureIn(strings.ReplaceAll(answer, `\"`, `"`))
}

func TestOnlyLastingStateWaitsForDisk(t *testing.T) {
	n, d := driverWithNetwork(t)
	if n.flushes == 0 {
		t.Error("a new network was not flushed")
	}

	n.flushes = 0
	post(t, d, "NetworkDriver.CreateEndpoint", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","Interface":{"Address":"10.9.0.2/24"}}`)
	if len(n.state.Unjoined) != 1 || n.flushes > 0 {
		t.Errorf("stored %v with %d flushes, want one endpoint and none", n.state.Unjoined, n.flushes)
	}
}

func TestJoinReachesNextDaemon(t *testing.T) {
	n, d := driverWithNetwork(t)
	ids := `"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"`
	post(t, d, "NetworkDriver.CreateEndpoint", `{`+ids+`,"Interface":{"Address":"10.9.0.2/24"},"Options":{"heddle.tags":"web"}}`)

	d = newDriver(t, n)
	if _, answer := post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24"}`); !strings.Contains(answer, "10.9.0.3/24") {
		t.Errorf("another container got %s, want the next address", answer)
	}
	if _, answer := post(t, d, "NetworkDriver.Join", `{`+ids+`,"SandboxKey":"/x"}`); len(n.attached) != 1 {
		t.Fatal(answer)
	}
	for _, e := range n.attached {
		if e.IPv4.Addr().String() != "10.9.0.2" || !slices.Equal(e.Tags, []string{"web"}) {
			t.Errorf("got %+v", e)
		}
	}
	post(t, d, "NetworkDriver.EndpointOperInfo", `{`+ids+`}`)
	if len(d.state.Unjoined) > 0 {
		t.Errorf("still stored: %v", d.state.Unjoined)
	}
}

func TestUnconfirmedJoinExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, d := driverWithNetwork(t)
		ids := `"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"`
		wantStored := func(after time.Duration, want int) {
			t.Helper()
			time.Sleep(after)
			if d.expireUnjoined(); len(d.state.Unjoined) != want {
				t.Errorf("stored %v, want %d endpoints", d.state.Unjoined, want)
			}
		}

		post(t, d, "NetworkDriver.CreateEndpoint", `{`+ids+`,"Interface":{"Address":"10.9.0.2/24"}}`)
		wantStored(2*pendingTimeout, 1)
		post(t, d, "NetworkDriver.Join", `{`+ids+`,"SandboxKey":"/x"}`)
		wantStored(pendingTimeout/2, 1)
		wantStored(pendingTimeout/2, 0)
	})
}

// A reply can be lost with its daemon, which may have saved its state once more after the call.
func TestJoinIsInProgressUntilEngineConfirms(t *testing.T) {
	ids := `"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"`
	for _, c := range []struct {
		calls []string
		want  bool
	}{
		{[]string{"Join"}, true},
		{[]string{"Join", "ProgramExternalConnectivity"}, true},
		{[]string{"Join", "ProgramExternalConnectivity", "EndpointOperInfo"}, false},
		{[]string{"Join", "EndpointOperInfo"}, false},
		{[]string{"Join", "Leave"}, false},
	} {
		n, d := driverWithNetwork(t)
		post(t, d, "NetworkDriver.CreateEndpoint", `{`+ids+`,"Interface":{"Address":"10.9.0.2/24"}}`)
		for _, method := range c.calls {
			if _, answer := post(t, d, "NetworkDriver."+method, `{`+ids+`,"SandboxKey":"/x"}`); strings.Contains(answer, `"Err"`) {
				t.Fatalf("%s: %s", method, answer)
			}
		}
		if err := d.SaveMemberships(nil); err != nil {
			t.Fatal(err)
		}

		if got := newDriver(t, n).WasInterrupted(net1); got != c.want {
			t.Errorf("after %v, the next daemon reports an interruption: %t, want %t", c.calls, got, c.want)
		}
	}
}
