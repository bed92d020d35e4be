package main

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestRowsFitTheTerminal(t *testing.T) {
	rows := []findingRow{
		{Finding: overlay.Finding{
			Verdict: "outage", Name: "host-firewall", Found: "a rule drops what other nodes send to the port of the data path",
			Mend: "run `nft delete rule inet filter input handle 4`, and then save the ruleset",
		}, isMendProse: true},
		{Finding: overlay.Finding{Verdict: "warning", Name: "MTU", Found: "too small", Mend: "ip link set a-long-interface-name mtu 1500   # on beta"}},
	}
	for width, want := range map[int]string{
		0: `
outage   host-firewall  a rule drops what other nodes send to the port of the data path
                        → run 'nft delete rule inet filter input handle 4', and then save the ruleset
warning  MTU            too small
                        → ip link set a-long-interface-name mtu 1500   # on beta
`,
		76: `
outage   host-firewall  a rule drops what other nodes send to the port of
                        the data path
                        → run 'nft delete rule inet filter input handle 4',
                          and then save the ruleset
warning  MTU            too small
                        → ip link set a-long-interface-name mtu 1500   # on beta
`,
		50: `
outage   host-firewall
         a rule drops what other nodes send to the
         port of the data path
         → run
           'nft delete rule inet filter input handle 4',
           and then save the ruleset
warning  MTU
         too small
         → ip link set a-long-interface-name mtu 1500   # on beta
`,
	} {
		var out strings.Builder
		(&cli{out: &out}).printFindingRows(rows, width)
		if got := strings.ReplaceAll(out.String(), "`", "'"); got != want {
			t.Errorf("with %d columns, got:%s\nwant:%s", width, got, want)
		}
	}
}
