package socketlb

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A workload that joins too many networks is balanced as before until its rules are ready.
func TestSpaceStaysUntilRulesTakeOver(t *testing.T) {
	proxy := client{cookie: cookieOf(1), networks: make([][8]byte, maxNetworks+1)}
	installed := map[cookie]space{proxy.cookie: {networkKey("blue")}}
	if got := spacesOf(map[datapath.NS]client{{}: proxy}, installed); !maps.Equal(got, installed) {
		t.Errorf("without rules: %v, want %v", got, installed)
	}

	proxy.hasRules = true
	if got := spacesOf(map[datapath.NS]client{{}: proxy}, installed); len(got) > 0 {
		t.Errorf("with rules: %v, want none", got)
	}
}
