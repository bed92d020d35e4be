package judge

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
)

func TestHostFirewall(t *testing.T) {
	for _, c := range []struct {
		blocksPublished, publishes bool
		severity                   string // "" for that of the code
	}{{true, true, ""}, {true, false, "warning"}, {false, true, "warning"}} {
		rule := ruleset.Problem{Chain: "ip t c", Traffic: "it", Remedy: ruleset.Remedy{Command: "nft a && nft b"}, BlocksPublishedIPv4: c.blocksPublished}
		checkProblems(t, fmt.Sprint(c), HostFirewall([]ruleset.Problem{rule}, c.publishes),
			"^"+c.severity+" host-firewall: the chain `ip t c` drops it; run `nft a && nft b`$")
	}
}
