package paths

import (
	"reflect"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func TestReceiversFollowAMigration(t *testing.T) {
	n := &probedNetwork{endpoints: map[overlay.NodeID]int{}, receivers: receivers{}}
	mac := overlay.MAC{2, 0, 0, 0, 0, 1}
	source := &overlay.Record{MAC: mac, Owner: "0123456789abcdef0123456789abcdef"}
	target := &overlay.Record{MAC: mac, Owner: "fedcba9876543210fedcba9876543210"}

	n.addEndpoint(source)
	n.addEndpoint(target)
	n.removeEndpoint(source)
	// A changed record is added before its old version is removed.
	n.addEndpoint(target)
	n.removeEndpoint(target)

	want := receivers{datapath.MAC(mac): {target.Owner}, n.NodeMAC(target.Owner): {target.Owner}}
	if !reflect.DeepEqual(n.receivers, want) {
		t.Errorf("got %v, want %v", n.receivers, want)
	}
}
