package kernel

import (
	"strings"
	"testing"
)

// nft can list the host's whole ruleset, including every member of the VTEP allowlist.
func TestNftListsVTEPAllowlist(t *testing.T) {
	n := newNode(t)
	n.o.Members = append(n.o.Members, vtep(2), vtep(3))
	c := n.o.WithEgress()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1"))
	rules := run(t, hostPath(n.host), "nft", "list", "ruleset")
	for i := 1; i <= 3; i++ {
		if member := vtep(i).String() + " . 0x80000100"; !strings.Contains(rules, member) {
			t.Errorf("%s is not listed:\n%s", member, rules)
		}
	}
}
