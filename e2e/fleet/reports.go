//go:build linux

package fleet

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

// outage is a period in which some nodes really were unreachable for others.
type outage struct {
	nodes, seenBy []string
	from, to      time.Time
}

// reportDelay is how long after an outage a report of it still counts as true. A daemon logs a
// node's state only after that has lasted for a second.
const reportDelay = 3 * time.Second

// recordOutage records an outage that ends now.
func (f *Fleet) recordOutage(nodes, seenBy []*lab.Host, from time.Time) {
	o := outage{names(nodes), names(seenBy), from, time.Now()}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.outages = append(f.outages, o)
}

func names(hosts []*lab.Host) (out []string) {
	for _, h := range hosts {
		out = append(out, h.Name())
	}
	return out
}

// falseDownReports returns the false reports that the daemons have logged since the last call.
func (f *Fleet) falseDownReports() (reports []string) {
	for _, h := range f.Hosts() {
		log := h.DaemonLog()
		log = log[:strings.LastIndexByte(log, '\n')+1]
		reports = append(reports, falseReports(h.Name(), log[f.logs[h]:], f.outages)...)
		f.logs[h] = int64(len(log))
	}
	return reports
}

// downReport matches the log line of the event that a node is down.
var downReport = regexp.MustCompile(`time=(\S+) .* event="node dead" name=(\S+)`)

// falseReports returns the reports in a node's log that no outage explains.
func falseReports(reporter, log string, outages []outage) (reports []string) {
	for line := range strings.Lines(log) {
		if !strings.Contains(line, "node dead") {
			continue
		}
		m := downReport.FindStringSubmatch(line)
		if m == nil { // an unknown format must not pass as the absence of reports
			reports = append(reports, reporter+": "+strings.TrimSpace(line))
			continue
		}
		at, _ := time.Parse(time.RFC3339Nano, m[1]) // no outage contains the zero time
		if !slices.ContainsFunc(outages, func(o outage) bool {
			return !at.Before(o.from) && at.Before(o.to.Add(reportDelay)) &&
				slices.Contains(o.nodes, m[2]) && slices.Contains(o.seenBy, reporter)
		}) {
			reports = append(reports, fmt.Sprintf("%s reported %s as down at %s", reporter, m[2], m[1]))
		}
	}
	return reports
}
