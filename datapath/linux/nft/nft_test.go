package nft

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

func mustDo(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Installed balancers are recognised by the version in their comments. If you change the rules,
// increase balancerVersion, or upgraded nodes will keep the old ones. Then update the constants
// here.
func TestBalancerVersion(t *testing.T) {
	const version, rules = 2, "9841d0a12fc3d139"
	all := sha256.New()
	put := func(exprs []expr.Any) {
		for _, e := range exprs {
			b, err := expr.Marshal(unix.NFPROTO_INET, e)
			mustDo(t, err)
			all.Write(b)
		}
	}
	for _, r := range sharedRules() {
		put(r.exprs)
	}
	for _, f := range families {
		for _, r := range pickRules(f, 7) {
			put(r.exprs)
		}
	}
	if got := fmt.Sprintf("%x", all.Sum(nil)[:8]); got != rules || balancerVersion != version {
		t.Errorf("the rules of balancerVersion %d are %s; those of version %d are %s",
			balancerVersion, got, version, rules)
	}
}

// Installed source guards are recognised by the version in their comments. If you change the rules,
// increase guardVersion, or upgraded nodes will keep the old ones. Then update the constants here.
func TestGuardVersion(t *testing.T) {
	const version, rules = 2, "9b767e070c0c8126"
	all := sha256.New()
	for _, r := range guardRules(datapath.SourceGuard{
		MAC: datapath.MAC{2, 3, 4, 5, 6, 7}, IPs: []netip.Addr{
			netip.MustParseAddr("10.99.0.1"), netip.MustParseAddr("fd00::7"),
		},
	}) {
		for _, e := range r.exprs() {
			b, err := expr.Marshal(unix.NFPROTO_NETDEV, e)
			mustDo(t, err)
			all.Write(b)
		}
	}
	if got := fmt.Sprintf("%x", all.Sum(nil)[:8]); got != rules || guardVersion != version {
		t.Errorf("the rules of guardVersion %d are %s; those of version %d are %s", guardVersion,
			got, version, rules)
	}
}

func TestIntervals(t *testing.T) {
	for list, want := range map[string]string{
		"":                            "",
		"10.1.0.0/16":                 "10.1.0.0-10.2.0.0",
		"10.2.0.0/16 10.1.0.0/16":     "10.1.0.0-10.3.0.0",
		"10.1.0.0/16 10.1.7.0/24":     "10.1.0.0-10.2.0.0",
		"10.3.0.0/16 10.1.0.0/16":     "10.1.0.0-10.2.0.0 10.3.0.0-10.4.0.0",
		"fd00:1::/64 fd00:1:0:1::/64": "fd00:1::-fd00:1:0:2::",
	} {
		var got string
		var all []netip.Prefix
		for _, p := range strings.Fields(list) {
			all = append(all, netip.MustParsePrefix(p))
		}
		for i, e := range intervals(all) {
			a, _ := netip.AddrFromSlice(e.Key)
			if e.IntervalEnd != (i%2 == 1) {
				t.Errorf("%s: element %d has IntervalEnd = %v, want it set on every second element", list, i, e.IntervalEnd)
			}
			got += []string{" ", "-"}[i%2] + a.String()
		}
		if got = strings.TrimPrefix(got, " "); got != want {
			t.Errorf("intervals(%s) = %s, want %s", list, got, want)
		}
	}
}

// parseElement does not panic on any key.
func FuzzElements(f *testing.F) {
	f.Add([]byte{10, 0, 0, 1, 0, 0, 1, 0})
	f.Fuzz(func(_ *testing.T, b []byte) { parseElement(b) })
}
