package plan

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestFiltersOfMasqueradedClients(t *testing.T) {
	type rules = []datapath.PolicyRule
	host, outside := datapath.Selector{Kind: datapath.SelectHost}, datapath.Selector{Kind: datapath.SelectOutside}
	cidr := func(s string) datapath.Selector {
		return datapath.Selector{Kind: datapath.SelectPrefix, Prefix: netip.MustParsePrefix(s)}
	}
	allow := func(from datapath.Selector, tag string, first, last uint16) datapath.PolicyRule {
		return datapath.PolicyRule{
			From: []datapath.Selector{from}, To: []datapath.Selector{{Name: tag}}, Ports: []datapath.PortRange{{Proto: 6, First: first, Last: last}},
		}
	}

	// Ports 8080 to 8089 lead to 80 to 89.
	port := datapath.PortForward{Proto: "tcp", At: netip.MustParseAddr("169.254.128.1"), Port: 8080, Count: 10}
	web := &datapath.PolicyMember{Tags: []string{"web"}}
	for name, tt := range map[string]struct {
		rules  rules
		member *datapath.PolicyMember
		want   string // FIRST+COUNT
	}{
		"only the host":            {rules{allow(host, "web", 0, 0)}, web, "8080+10"},
		"everyone":                 {rules{allow(host, "web", 0, 0), allow(outside, "web", 1, 100)}, web, ""},
		"everyone, for another":    {rules{allow(host, "web", 0, 0), allow(outside, "db", 0, 0)}, web, "8080+10"},
		"everyone, on some ports":  {rules{allow(host, "web", 81, 65535), allow(outside, "web", 83, 84)}, web, "8081+2 8085+5"},
		"the policy itself denies": {rules{allow(cidr("100.64.0.0/10"), "web", 0, 0)}, web, ""},
		"a CIDR with the uplink":   {rules{allow(cidr("128.0.0.0/1"), "web", 80, 80)}, web, "8080+1"},
		"an unknown backend":       {rules{allow(host, "db", 0, 0)}, nil, "8080+10"},
	} {
		var got []string
		for _, f := range backendFilters(rulesTo(tt.rules, netip.MustParseAddr("10.0.0.2"), tt.member), port, 80) {
			got = append(got, fmt.Sprintf("%d+%d", f.At.Port(), f.Count))
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
