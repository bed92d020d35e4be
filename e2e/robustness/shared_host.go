//go:build linux

package robustness

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// smallDisk matches what doctor says about the lab's small disk while it is not full.
var smallDisk = regexp.MustCompile(`^[1-3]\d MiB free`)

var sharedHostActions = map[string]action{
	"fill-disk": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.note(s.Host, "(its state disk fills up)")
		b.do(b.host(s.Host).FillDisk)
	},
	"free-disk": func(b *testbed, c *model.Cluster, _ model.Step) {
		b.note(c.FullDisk, "(its state disk has room again)")
		b.do(b.host(c.FullDisk).FreeDisk)
	},
	"set-clock": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.note(s.Host, "(its clock is off by %s)", s.Value)
		offset, err := time.ParseDuration(s.Value)
		b.must(err)
		b.must(b.host(s.Host).SetClock(offset))
	},
	"fill-conntrack": fillConntrack,
	"save-firewall":  saveFirewall,
	"reload-firewall": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.loadFirewall(s.Host)
		b.awaitNoDrift(s.Host)
	},
}

func fillConntrack(b *testbed, c *model.Cluster, s model.Step) {
	netns := ""
	if s.Value != model.HostTable {
		netns = fmt.Sprintf("/run/netns/heddle-%.12s", b.manage(c, "network", "inspect", s.Network, "--format", "{{.ID}}"))
	}

	b.note(s.Host, "(the conntrack table is full)")
	b.do(func() error {
		free, err := b.host(s.Host).FillConntrack(netns)
		if err != nil {
			return err
		}
		hostActions["downtime"](b, c, s)
		return free()
	})
}

// saveFirewall saves the whole ruleset, or beside Docker only heddle's tables, because Docker would not
// repair a stale copy of its own.
func saveFirewall(b *testbed, _ *model.Cluster, s model.Step) {
	script := "echo flush ruleset; nft list ruleset"
	if b.engines[s.Host] != nil {
		script = `nft list tables | grep heddle | while read table; do echo "add $table; delete $table"; nft list $table; done`
	}
	b.firewalls[s.Host] = b.sh(s.Host, script)
}

// loadFirewall loads the ruleset that a host has saved, if any.
func (b *testbed) loadFirewall(host string) {
	const file = "/run/nftables.conf"
	if saved, ok := b.firewalls[host]; ok {
		b.do(func() error { return os.WriteFile(b.host(host).Path(file), []byte(saved+"\n"), 0o600) })
		b.run(host, "nft", "-f", file)
	}
}

func (b *testbed) awaitNoDrift(host string) {
	b.await("the kernel's state is repaired", func(context.Context) error {
		out, _, _ := b.attempt(host, "heddle", "doctor", "--format", "json") // it may find other problems
		var d cluster.Diagnosis
		if err := json.Unmarshal([]byte(out), &d); err != nil || len(d.Drift) == 0 {
			return err
		}
		return fmt.Errorf("%s has the drift %+v", host, d.Drift)
	})
}
