package overlay

import (
	"fmt"
	"testing"
)

func TestBehind(t *testing.T) {
	nodes := []Node{{ID: "1", Name: "n1"}, {ID: "2", Name: "n2"}, {ID: "3", Name: "n3"}}
	recordOf := func(id NodeID) (NodeRecord, bool) {
		switch id {
		case "1":
			return NodeRecord{Hello: Hello{Version: "new", Reads: Reads()}}, true
		case "2":
			return NodeRecord{Hello: Hello{Version: "old", Reads: map[string]Range{"record": {1, 1}}}}, true
		}
		return NodeRecord{}, false
	}
	for _, tc := range []struct {
		level int
		want  string
	}{
		{1, "[]"}, // every build supports level 1
		{2, "[n2 (heddle old, supports level 1) n3 (version unknown)]"},
		{Level + 1, fmt.Sprintf("[n1 (heddle new, supports level %d) n2 (heddle old, supports level 1) n3 (version unknown)]", Level)},
	} {
		if got := fmt.Sprint(Behind(tc.level, nodes, recordOf)); got != tc.want {
			t.Errorf("level %d: %s, want %s", tc.level, got, tc.want)
		}
	}
	if err := Waits("updating a network", 2, Behind(2, nodes[:2], recordOf)); KindOf(err) != Unsupported ||
		err.Error() != "updating a network requires feature level 2; upgrade heddle on n2 (heddle old, supports level 1)" {
		t.Error(err)
	}
}
