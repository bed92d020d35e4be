package table

import (
	"reflect"
	"strings"
	"testing"
	"unsafe"

	"github.com/heddle-net/heddle/overlay"
)

func TestClaimsOfAnOwnerShareMemory(t *testing.T) {
	decoded := func(number uint64, lease string) overlay.Claim {
		return overlay.Claim{
			Record: overlay.Record{
				Network: "net", Owner: "owner", Endpoint: overlay.EndpointID(rune('a' + number)),
				Incarnation: 1, Number: number, Lease: strings.Clone(lease),
			},
			Lease: overlay.Signed{Body: []byte(lease)},
		}
	}
	table := New()
	leases := []string{"old", "old", "new"}
	for i, lease := range leases {
		table.Merge(decoded(uint64(i+1), lease))
	}

	stored := func(i int) *overlay.Claim {
		return table.owners("net")["owner"].claims[overlay.EndpointID(rune('b'+i))]
	}
	for i, lease := range leases {
		if want := decoded(uint64(i+1), lease); !reflect.DeepEqual(*stored(i), want) {
			t.Errorf("got %+v, want %+v", *stored(i), want)
		}
	}
	a, b := stored(0), stored(1)
	if &a.Lease.Body[0] != &b.Lease.Body[0] || unsafe.StringData(a.Record.Lease) != unsafe.StringData(b.Record.Lease) {
		t.Error("two claims have their own copies of the same lease")
	}
}
