package overlay

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// targetsOf maps each individual port to its target.
func targetsOf(ports []Publish) map[string]uint16 {
	out := map[string]uint16{}
	for _, p := range ports {
		for i := range p.Size() {
			single := p.Part(i, 1)
			out[fmt.Sprint(single.Proto, single.Port)] = single.Target
		}
	}
	return out
}

// Merging and expanding ranges preserves every port's target, and cut removes only the given ports.
func TestPortRanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var ports []Publish
		for range rapid.IntRange(1, 8).Draw(t, "ports") {
			p := Publish{
				Port: rapid.Uint16Range(1, 60).Draw(t, "port"), Target: rapid.Uint16Range(1, 60).Draw(t, "target"),
				Count: rapid.Uint16Range(0, 20).Draw(t, "count"), Proto: rapid.SampledFrom(Protocols).Draw(t, "proto"),
			}
			if !slices.ContainsFunc(ports, p.Clashes) {
				ports = append(ports, p)
			}
		}
		if err := ValidatePublish(ports, ""); err != nil {
			t.Fatal(err)
		}
		want := targetsOf(ports)
		ranges, single := Ranges(ports), Singly(ports)
		if fmt.Sprint(targetsOf(ranges)) != fmt.Sprint(want) || fmt.Sprint(targetsOf(single)) != fmt.Sprint(want) || len(single) != len(want) || len(ranges) > len(ports) {
			t.Fatalf("ports %v: Ranges = %v, Singly = %v", ports, ranges, single)
		}
		if again := Ranges(single); fmt.Sprint(Ranges(ranges)) != fmt.Sprint(again) {
			t.Fatalf("ports %v: Ranges = %v, but %v after Singly", ports, ranges, again)
		}
		drop := ProtoPort{Proto: "tcp", Port: rapid.Uint16Range(1, 80).Draw(t, "from"), Count: rapid.Uint16Range(0, 30).Draw(t, "size")}
		left, missing := drop.cut(ports)
		for i := range max(1, int(drop.Count)) {
			key := fmt.Sprint("tcp", int(drop.Port)+i)
			if _, ok := want[key]; !ok && !missing {
				t.Fatalf("cut did not report that %s is missing from %v", key, ports)
			}
			delete(want, key)
		}
		if fmt.Sprint(targetsOf(left)) != fmt.Sprint(want) {
			t.Fatalf("%v without %s = %v", ports, drop, left)
		}
	})
}

func TestFollowResolvesTargets(t *testing.T) {
	s := ServiceSpec{
		Name: "web", Ports: []ServicePort{{"", "tcp", 80, 8080}, {"", "tcp", 81, 80}, {"", "tcp", 82, 8082}, {"", "udp", 82, 5}},
		Publish: []Publish{{Port: 1, Target: 80, Proto: "tcp"}, {Port: 10, Target: 79, Count: 5, Proto: "tcp"}, {Port: 1, Target: 82, Proto: "udp"}},
	}
	// Backends listen on port 80, so that target is unchanged.
	if got, want := fmt.Sprint(s.Follow()), "[1:80/tcp 10-11:79-80/tcp 12:80/tcp 13:8082/tcp 14:83/tcp 1:5/udp]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
