package overlay

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestExternalServiceHasNoBackends(t *testing.T) {
	db := ServiceSpec{Name: "db", Mode: ModeDNSRR, External: []netip.Addr{netip.MustParseAddr("192.0.2.1")}}
	if err := db.Validate(); err != nil || db.Selects(&Record{Service: "db"}) {
		t.Fatalf("the service is invalid (%v), or selects a workload", err)
	}

	for want, u := range map[string]ServiceUpdate{
		"--selector":     {Selector: map[string]string{"app": "db"}},
		"--health":       {Health: &Health{Kind: HealthTCP, Port: 1}},
		"--publish":      {Publish: []Publish{{Proto: "tcp", Port: 1, Target: 1, Mode: PublishIngress}}},
		"target":         {Ports: []ServicePort{{Proto: "tcp", Port: 1, Target: 2}}},
		"load balancing": {Policy: PolicyUpdate{Prefer: new(PreferLocal)}},
		"loopback":       {External: []netip.Addr{netip.IPv6Loopback()}},
		"link-local":     {External: []netip.Addr{netip.MustParseAddr("fe80::1")}},
		"twice":          {Aliases: []string{"db"}},
		"no alias":       {DropAliases: []string{"sql"}},
	} {
		if _, err := u.Apply(db); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

func TestOlderNodesDoNotSeeWildcards(t *testing.T) {
	names := []string{"web", "*.example.com"}
	signed := Record{Names: names}.SplitNames()
	if !slices.Equal(signed.Names, names[:1]) || len(signed.LongNames) > 0 || !slices.Equal(signed.JoinNames().Names, names) {
		t.Errorf("got %+v", signed)
	}
}
