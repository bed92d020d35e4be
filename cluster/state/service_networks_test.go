package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A service is added to networks and removed from others. It has an address in each, and its
// published ports move with it.
func TestServiceMoves(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue"), network4("red"), network4("green"), service("other"), published("web", 80))
	update := func(from, add, drop string) error {
		_, err := w.try(UpdateService{w.s.tables.servicesByName[serviceName{netID(from), "web"}], overlay.ServiceUpdate{
			Networks: ids(add), DropNetworks: ids(drop),
		}})
		return err
	}
	rows := func() string {
		var out []string
		for _, s := range w.s.View().Services() {
			if s.Name != "web" {
				continue
			}
			n, _ := w.s.View().Network(s.Network)
			if len(s.VIPs) != 1 || !n.Subnets[0].Prefix.Contains(s.VIPs[0]) || s.Ports[0].Target != 8080 {
				t.Errorf("in %s it is %+v", n.Name, s)
			}
			line := n.Name
			for _, p := range s.Publish {
				line += fmt.Sprint(" ", p.Port)
			}
			out = append(out, line)
		}
		slices.Sort(out)
		return strings.Join(out, ", ")
	}
	for _, tc := range []struct{ from, add, drop, want string }{
		{"blue", "red", "", "blue 80, red"},
		{"blue", "", "blue", "red 80"},
		{"red", "green", "red", "green 80"},
		{"green", "red blue", "", "blue, green 80, red"},
		{"red", "", "green red", "blue 80"},
	} {
		if err := update(tc.from, tc.add, tc.drop); err != nil || rows() != tc.want {
			t.Fatalf("+%s -%s: %s (%v), want %s", tc.add, tc.drop, rows(), err, tc.want)
		}
	}
	w.do(changed(service("web"), func(c *CreateService) { c.ID, c.Network = servID("web of red"), netID("red") }))
	for _, tc := range []struct {
		add, drop string
		kind      overlay.Kind
		part      string
	}{
		{"", "blue", overlay.InUse, `cannot remove the last network of service "web"; add one with --network-add`},
		{"red", "", overlay.Exists, `service "web" already exists in network red`}, // another one
		{"blue", "", overlay.Exists, "is already in network blue"},
		{"green green", "", overlay.Exists, "is already in network green"},
		{"none", "", overlay.NotFound, "not found; see `heddle network ls`"},
		{"green none", "blue", overlay.NotFound, "not found; see `heddle network ls`"},
		{"", "green", overlay.NotFound, `service "web" is not in network green`},
	} {
		before := rows()
		err := update("blue", tc.add, tc.drop)
		if overlay.KindOf(err) != tc.kind || !strings.Contains(err.Error(), tc.part) || rows() != before {
			t.Errorf("+%s -%s: %v; now %s", tc.add, tc.drop, err, rows())
		}
	}
}

func ids(networks string) (out []overlay.NetworkID) {
	for _, n := range strings.Fields(networks) {
		out = append(out, netID(n))
	}
	return out
}
