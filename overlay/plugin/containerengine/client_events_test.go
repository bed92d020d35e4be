package containerengine

import (
	"encoding/json"
	"testing"
)

func TestContainerOfEvent(t *testing.T) {
	for name, tc := range map[string]struct{ event, want string }{
		"a start":               {`{"Type": "container", "Action": "start", "Actor": {"ID": "c"}}`, "c"},
		"Docker connects":       {`{"Type": "network", "Action": "connect", "Actor": {"ID": "n", "Attributes": {"container": "c"}}}`, "c"},
		"Podman connects":       {`{"Type": "network", "Action": "connect", "Actor": {"ID": "c", "Attributes": {"network": "app"}}}`, "c"},
		"Podman disconnects":    {`{"Type": "network", "Action": "disconnect", "Actor": {"ID": "c"}}`, "c"},
		"Podman adds a network": {`{"Type": "network", "Action": "create", "Actor": {"ID": "n", "Attributes": {"network": "app"}}}`, ""},
	} {
		var event Event
		if err := json.Unmarshal([]byte(tc.event), &event); err != nil || event.container() != tc.want {
			t.Errorf("%s: got %q, %v; want %q", name, event.container(), err, tc.want)
		}
	}
}
