package services

import (
	"fmt"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestWeights(t *testing.T) {
	east := overlay.Node{Labels: map[string]string{"zone": "east"}}
	local, zone := overlay.Policy{Prefer: overlay.PreferLocal}, overlay.Policy{Prefer: overlay.PreferZone}
	for _, c := range []struct {
		policy          overlay.Policy
		self, unhealthy overlay.NodeID
		want            string
	}{
		{overlay.Policy{Weights: map[string]float64{"w0": 0.01, "w1": 3}}, "a", "c", "[10 3000 0]"},
		{local, "a", "", "[1000 0 0]"},
		{local, "a", "a", "[0 1000 1000]"},
		{zone, "a", "", "[1000 1000 0]"},
		{zone, "a", "a", "[0 1000 0]"},
		{zone, "c", "", "[1000 1000 1000]"},
	} {
		in := Input{Services: []overlay.Service{service("web")}, Self: c.self, Nodes: map[overlay.NodeID]overlay.Node{"a": east, "b": east}}
		in.Services[0].Policy = c.policy
		for i, node := range []overlay.NodeID{"a", "b", "c"} {
			in.Records = append(in.Records, record(i, func(r *overlay.Record) {
				if r.Owner = node; node == c.unhealthy {
					r.Health = overlay.HealthUnhealthy
				}
			}))
		}
		if got := fmt.Sprint(new(Finder).Next(in)[0].Weights()); got != c.want {
			t.Errorf("%+v: got weights %s", c, got)
		}
	}
}

func TestSlowStart(t *testing.T) {
	in := Input{Services: []overlay.Service{service("web")}}
	in.Services[0].Policy.SlowStart = 9 * time.Second
	var f Finder
	f.Next(in) // a daemon that has no records yet
	for _, c := range []struct {
		second, due int64
		health      string
		changed     bool // the list of services changed
		want        string
	}{
		{1, 0, "starting", true, "[1000 0]"},
		{10, 11, "healthy", false, "[1000 100]"},
		{11, 12, "healthy", false, "[1000 200]"},
		{15, 16, "healthy", true, "[1000 600]"},
		{19, 0, "healthy", false, "[1000 1000]"},
		{20, 0, "unhealthy", false, "[1000 0]"},
		{21, 22, "healthy", false, "[1000 100]"},
	} {
		if in.Now = time.Unix(c.second, 0); c.changed {
			in.Index = NewIndex(in.Services)
		}
		in.Records = []*overlay.Record{record(1, func(*overlay.Record) {}), record(2, func(r *overlay.Record) { r.Health = c.health })}
		if got := fmt.Sprint(f.Next(in)[0].Weights()); got != c.want || max(0, f.Due().Unix()) != c.due {
			t.Errorf("%+v: got weights %s, next step at %d", c, got, f.Due().Unix())
		}
	}
}
