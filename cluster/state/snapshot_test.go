package state

import "testing"

// A snapshot with several defects gives the same error on every manager and in every attempt.
func TestSnapshotErrorIsStable(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue"), network4("green"), network4("red"))
	file, err := decodeSnapshot(snapshot(t, w.s))
	if err != nil {
		t.Fatal(err)
	}
	for id, n := range file.Networks {
		n.Network.ID = netID("other")
		file.Networks[id] = n
	}

	messages := map[string]bool{}
	for range 100 {
		_, err := file.toTables()
		if err == nil {
			t.Fatal("networks with mismatched IDs were restored")
		}
		messages[err.Error()] = true
	}
	if len(messages) != 1 {
		t.Errorf("got different errors: %v", messages)
	}
}
