package metrics

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/problem"
)

var update = flag.Bool("update", false, "regenerate the list of metrics in the guide")

const (
	guide     = "../../docs/guide/metrics.md"
	listBegin = "<!-- metrics: written by go test ./diag/metrics -update -->\n"
	listEnd   = "<!-- end of metrics -->\n"
)

// The guide lists every metric with its labels and help text.
//
//heddle:tier bulk
func TestGuideListsAllMetrics(t *testing.T) {
	page, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, begins := bytes.Cut(page, []byte(listBegin))
	list, after, ends := bytes.Cut(rest, []byte(listEnd))
	if !begins || !ends {
		t.Fatalf("%s lacks the markers %q and %q", guide, listBegin, listEnd)
	}
	m := New(nodeWithAllFeatures)
	m.Problems = func(context.Context) []problem.Problem {
		impact := &problem.Impact{Failures: []problem.Failure{{Network: "net", Destination: "web", Severity: problem.Outage}}}
		return []problem.Problem{{Code: problem.LastResort, Severity: problem.Outage, Subject: problem.Service("net", "web"), Impact: impact}}
	}
	got := table(read(t, m.Handler()))
	switch {
	case got == string(list):
	case *update:
		updated := string(before) + listBegin + got + listEnd + string(after)
		if err := os.WriteFile(guide, []byte(updated), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s is out of date; run go test ./diag/metrics -update. Want:\n%s", guide, got)
	}
}

// nodeWithAllFeatures returns a node that also exports the metrics of optional features.
func nodeWithAllFeatures() Node {
	f := large()
	f.networks[0].Services[0].Policy.CloseAfter = time.Minute
	f.networks[0].Network.Driver = overlay.DriverOverlay
	f.networks[0].Network.Options = map[string]string{overlay.OptionMulticast: "true"}
	f.peers[0].Path = overlay.PeerPath{Kind: overlay.PathRelayed, Relay: "n3", Reason: "the direct path failed", RTT: time.Millisecond}
	n := f.node()
	n.Member.ClusterState.Nodes = map[overlay.NodeID]overlay.Node{n.Self: {Name: "n1"}, f.peers[0].Node: {Availability: overlay.Drain}}
	n.Member.Relay = &relay.Counters{}
	n.Member.DataPaths = overlay.DataPaths{f.peers[0].Node: {{State: overlay.DataPathSilent}}}
	n.Member.ClusterState.EgressIPs = []overlay.EgressIP{{EgressIPSpec: overlay.EgressIPSpec{Name: "partner"}}}
	return n
}

// table returns a Markdown table of heddle's metrics in a scrape.
func table(text string) string {
	types := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (heddle_\S+) (\w+)$`).FindAllStringSubmatch(text, -1) {
		types[m[1]] = m[2]
	}
	var b strings.Builder
	b.WriteString("| Metric | Labels | Description |\n|---|---|---|\n")
	for _, m := range regexp.MustCompile(`(?m)^# HELP (heddle_\S+) (.+)$`).FindAllStringSubmatch(text, -1) {
		name, help := m[1], strings.ReplaceAll(m[2], `\"`, `"`)
		seen := map[string]bool{}
		for _, s := range regexp.MustCompile(`(?m)^`+name+`(?:_bucket)?\{(.*)\}`).FindAllStringSubmatch(text, -1) {
			for _, l := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(s[1], -1) {
				seen[l[1]] = l[1] != "le"
			}
		}
		var labels []string
		for l, is := range seen {
			if is {
				labels = append(labels, "`"+l+"`")
			}
		}
		slices.Sort(labels)
		if types[name] == "histogram" {
			help += " Histogram."
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", name, strings.Join(labels, ", "), help)
	}
	return b.String()
}
