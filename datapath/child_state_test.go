package datapath

import "testing"

// A VLAN interface that heddle has deleted must be created again for the next network that uses it.
func TestDeletedVLANIsNotExternal(t *testing.T) {
	vlan := Link{Name: "eth0.20", Kind: VLAN, Child: Child{Parent: LinkKey{Name: "eth0"}, VLAN: 20}}
	s := &State{
		Links:   map[LinkKey]LinkState{vlan.Key(): {Link: vlan}},
		Parents: map[LinkKey]Parent{vlan.Key(): {Index: 7, Up: true}},
	}
	DelLink{vlan}.apply(s)
	if d := (differ{have: s}); d.isExternalVLAN(&vlan) {
		t.Error("the deleted VLAN is still considered to exist")
	}
}
