//go:build linux

package daemon

import (
	"context"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

type fakeLister struct {
	revision uint64
	rows     []overlay.ServiceRow
	listings int
}

func (l *fakeLister) Revision() uint64 { return l.revision }

func (l *fakeLister) Services(context.Context) ([]overlay.ServiceRow, error) {
	l.listings++
	return l.rows, nil
}

// A follower can get a change from the leader's stream before its own log has it.
func TestServicesAreListedWhenManagerCatchesUp(t *testing.T) {
	r := reporter{m: &member{core: &core{}}}
	r.latest.ClusterState = &overlay.ClusterState{Revision: 8}
	manager := &fakeLister{revision: 7, rows: []overlay.ServiceRow{}}
	tick := func() {
		r.latest.At = r.latest.At.Add(snapshotInterval)
		r.listServices(t.Context(), manager, 1)
	}
	tick()

	manager.revision, manager.rows = 8, []overlay.ServiceRow{{Name: "shop"}}
	tick()
	if len(r.latest.Services) != 1 {
		t.Errorf("got the services %v, want shop", r.latest.Services)
	}

	before := manager.listings
	tick()
	if manager.listings != before {
		t.Error("the services were listed although nothing has changed")
	}
}
