package cluster

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A service is moved using network names, and its own name works even while it is in several
// networks.
func TestServiceChangesNetworks(t *testing.T) {
	a, _ := newCluster(t)
	if err := errors.Join(a.do("POST", "/v1/networks", spec("blue"), nil), a.do("POST", "/v1/networks", spec("red"), nil),
		a.do("POST", "/v1/services", web("blue"), nil)); err != nil {
		t.Fatal(err)
	}
	update := func(u overlay.ServiceUpdate) (row overlay.ServiceRow) {
		t.Helper()
		if err := a.do("PATCH", "/v1/services/web", u, &row); err != nil {
			t.Error(err)
		}
		return row
	}
	if row := update(overlay.ServiceUpdate{Networks: []overlay.NetworkID{"red"}}); row.Network != "blue" || len(row.Publish) != 1 {
		t.Errorf("after adding red: %+v", row)
	}
	if row := update(overlay.ServiceUpdate{DropNetworks: []overlay.NetworkID{"blue"}}); row.Network != "red" || len(row.Publish) != 1 || len(row.VIPs) != 2 {
		t.Errorf("after dropping blue: %+v", row)
	}
	for want, u := range map[string]overlay.ServiceUpdate{
		`network "none" not found`:       {Networks: []overlay.NetworkID{"none"}},
		`network "other" not found`:      {DropNetworks: []overlay.NetworkID{"other"}},
		"cannot remove the last network": {DropNetworks: []overlay.NetworkID{"red"}},
	} {
		if err := a.do("PATCH", "/v1/services/web", u, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", u, err, want)
		}
	}
}
