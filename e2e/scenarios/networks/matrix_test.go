//go:build linux

package networks

import (
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/matrix"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Every node-local driver behaves the same with every address family. Connectivity is as expected
// after attaching, after kernel drift, across a daemon restart, and after the parent interfaces are
// recreated. Drivers that this machine's kernel may lack are tested in QEMU.
func TestEachDriverWithEachFamily(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Lab: lab.Config{IPv6: true}})
	h := env.StandaloneHost(1)
	m := matrix.New(h, probe.Args("")[0], matrix.Drivers, matrix.Families)
	for _, step := range []struct {
		what string
		do   func() error
	}{
		{"create the parent interfaces", func() error { return m.CreateParents(t.Context()) }},
		{"attach", func() error { return m.Attach(t.Context()) }},
		{"", nil},
		{"drift", func() error { return m.Drift(t.Context()) }},
		{"", nil},
		{"kill the daemon", h.KillDaemon},
		{"", nil},
		{"start the daemon", func() error { return h.StartDaemon() }},
		{"", nil},
		{"remove the parent interfaces", func() error { return m.RemoveParents(t.Context()) }},
		{"restore the parent interfaces", func() error { return m.CreateParents(t.Context()) }},
		{"", nil},
		{"detach", func() error { return m.Detach(t.Context()) }},
		{"clean up the parent interfaces", func() error { return m.RemoveParents(t.Context()) }},
	} {
		if step.do == nil {
			env.WaitFor(30*time.Second, "connectivity is as expected", m.Check)
			continue
		}
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.what, err)
		}
		t.Log(step.what)
	}
}
