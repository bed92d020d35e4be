package netavark

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"testing/fstest"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

func TestRangeLeavesOnlyItsAddresses(t *testing.T) {
	at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}) }
	rapid.Check(t, func(t *rapid.T) {
		first := rapid.IntRange(1, 255).Draw(t, "first")
		last := rapid.IntRange(first, 255).Draw(t, "last")
		got, err := subnet{Subnet: netip.PrefixFrom(at(0), 24), Range: leaseRange{at(first), at(last)}}.convert()
		if err != nil || got.Validate() != nil {
			t.Fatalf("got %+v, %v", got, err)
		}

		excluded := slices.Collect(maps.Values(got.Aux))
		for i := 2; i < 255; i++ {
			isLeasable := got.Range.Contains(at(i)) && !slices.Contains(excluded, at(i))
			startsCIDR := got.Aux == nil && i == first-1
			if isLeasable != (first <= i && i <= last) && !startsCIDR {
				t.Fatalf("%s is leasable: %t in %+v", at(i), isLeasable, got)
			}
		}
	})
}

func TestOnlyAnOwnUnchangedNetworkIsReplaced(t *testing.T) {
	type row = overlay.NetworkRow
	for name, tt := range map[string]struct {
		host     string
		internal bool
		change   func(*row)
		want     bool
	}{
		"other settings":      {"a", false, func(*row) {}, true},
		"same settings":       {"a", true, func(*row) {}, false},
		"other host":          {"b", false, func(*row) {}, false},
		"created with heddle": {"a", false, func(r *row) { r.Labels = nil }, false},
		"relabelled":          {"a", false, func(r *row) { r.Labels["team"] = "x" }, false},
		"policy":              {"a", false, func(r *row) { r.Policy.Rules = 1 }, false},
		"encrypted":           {"a", false, func(r *row) { r.Encrypted = true }, false},
	} {
		existing := row{Name: "n", Labels: withOrigin(overlay.NetworkSpec{Name: "n", Internal: true}, "a").Labels}
		tt.change(&existing)
		spec := withOrigin(overlay.NetworkSpec{Name: "n", Internal: tt.internal}, tt.host)
		if got := supersedes(spec, existing, tt.host); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestConfiguredServers(t *testing.T) {
	for dropIn, want := range map[string]string{
		`# dns_servers = []`:                           "[192.0.2.1]",
		`dns_servers = []`:                             "[]",
		`dns_servers = ["none"]`:                       "[]",
		`dns_servers = ["192.0.2.2"]`:                  "[192.0.2.2]",
		`dns_servers = ["192.0.2.2", {append = true}]`: "[192.0.2.1 192.0.2.2]",
	} {
		p := plugin.Process{Env: func(string) string { return "" }, Err: t.Output(), Root: fstest.MapFS{
			"etc/containers/containers.conf":          {Data: []byte(`containers.dns_servers = ["192.0.2.1"]`)},
			"etc/containers/containers.conf.d/a.conf": {Data: []byte("[containers]\n" + dropIn)},
		}}
		if got := fmt.Sprint(configuredServers(t.Context(), p)); got != want {
			t.Errorf("%s: got %s, want %s", dropIn, got, want)
		}
	}
}
