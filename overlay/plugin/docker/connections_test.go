package docker

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func (n *fakeNode) DroppedOptions(context.Context, Joining) (map[string]string, error) {
	return n.dropped, n.droppedErr
}

func (*fakeNode) ApplyOverride(context.Context, Joining, *overlay.AttachRequest) error { return nil }

func (*fakeNode) EngineCalled() {}

func (*fakeNode) CheckAvailability(overlay.NetworkID) error { return nil }

func createAndJoin(t *testing.T, d *Driver, options string) string {
	t.Helper()
	ids := `"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"`
	post(t, d, "NetworkDriver.CreateEndpoint", `{`+ids+`,"Interface":{"Address":"10.9.0.2/24"},"Options":{`+options+`}}`)
	_, answer := post(t, d, "NetworkDriver.Join", `{`+ids+`,"SandboxKey":"/x"}`)
	return answer
}

func TestJoinRestoresDroppedOptions(t *testing.T) {
	for options, want := range map[string][]string{
		``: {"web"},
		`"com.docker.network.endpoint.exposedports":[]`: {"web"},
		`"heddle.mac-address":"02:00:00:00:00:01"`:      {"web"},
		`"heddle.tags":"db"`:                            {"db"},
		`"heddle.tags":""`:                              nil,
		`"rate-out":"1mbit"`:                            nil,
	} {
		n, d := driverWithNetwork(t)
		n.dropped = map[string]string{"heddle.tags": "web"}
		if answer := createAndJoin(t, d, options); len(n.attached) != 1 {
			t.Fatalf("options {%s}: not attached: %s", options, answer)
		}
		for _, e := range n.attached {
			if !slices.Equal(e.Tags, want) {
				t.Errorf("options {%s}: got tags %q, want %q", options, e.Tags, want)
			}
		}
	}
}

func TestJoinFailsIfDroppedOptionsAreUnknown(t *testing.T) {
	n, d := driverWithNetwork(t)
	n.droppedErr = errors.New("no response")
	if answer := createAndJoin(t, d, ""); !strings.Contains(answer, "no response") || len(n.attached) > 0 {
		t.Errorf("got %s and endpoints %v, want an error and none", answer, n.attached)
	}
}

func TestConnectionsOutliveNetworkAndDaemon(t *testing.T) {
	n, d := driverWithNetwork(t)
	want := []Connection{{Container: "c", Network: "shop", NetworkID: net1, Configured: Settings{Aliases: []string{"www"}}}}
	if err := d.SaveConnections(want); err != nil {
		t.Fatal(err)
	}
	post(t, d, "NetworkDriver.DeleteNetwork", `{"NetworkID":"`+net1+`"}`)
	if got := newDriver(t, n).Connections(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
