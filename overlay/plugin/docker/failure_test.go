package docker

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestFailureSurvivesAsText(t *testing.T) {
	for err, want := range map[error]Failure{
		overlay.Errorf(overlay.NotMember, "locked"):                                          NotReady,
		overlay.Errorf(overlay.Exhausted, "no address"):                                      NotReady,
		context.DeadlineExceeded:                                                             NotReady,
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
	if len(d.state.Unjoined) > 0 {
		t.Errorf("still stored: %v", d.state.Unjoined)
	}
}
