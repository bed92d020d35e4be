//go:build linux

package robustness

import (
	"context"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

var outageActions = map[string]action{
	"lose-records": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.stopDaemon(s.Host, s.Value)
		b.run(s.Host, "rm", recordsFile)
		b.startDaemon(s.Host)
	},
	"stop-workers": func(b *testbed, c *model.Cluster, s model.Step) {
		for _, name := range c.Workers() {
			b.stopUnit(name, s.Value)
		}
	},
	"blackout": func(b *testbed, c *model.Cluster, s model.Step) {
		for _, name := range model.Nodes {
			b.powerOff(name)
		}
		if s.Value == model.RecordsLost {
			b.boot(s.Host, recordsFile)
		} else {
			b.boot(s.Host)
		}
		b.bootGuests(c, s.Host)
	},
	"node-rm": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "node", "rm", "--force", s.Host)
	},
}

// checkShutAtOnce is called when a step's command has returned. If that has restricted a service's
// port, each node must already turn the clients away, unless a warning has named it.
func (r *run) checkShutAtOnce(before, after *model.Cluster, s model.Step) {
	if !strings.HasPrefix(s.Event, "service-") || !after.Upgraded() || r.bed.err != nil {
		return
	}

	var attempts []check
	for path := range after.Expectations() {
		if !after.Shuts(path) || before.Shuts(path) || strings.Contains(r.bed.warnings, path.To) {
			continue
		}
		t := r.directory.locate(after, path)
		attempts = append(attempts, func(ctx context.Context) error {
			if deliveries, _ := t.try(ctx, shortPatience); len(deliveries) > 0 {
				return fmt.Errorf("%s: reached %s", path, deliveries[0].receiver)
			}
			return nil
		})
	}
	if err := concurrently(r.bed.ctx, attempts); err != nil {
		r.report(isolation, "the command returned before its restriction applied:\n%v", err)
	}
}
