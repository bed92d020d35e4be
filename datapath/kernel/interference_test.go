package kernel

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// A script that deletes heddle's objects with short-lived commands is identified, and no other
// process is.
func TestInterferingProcessIsIdentified(t *testing.T) {
	n := newNode(t)
	n.o.Endpoints = []datapathtest.Endpoint{{N: 10, VTEP: vtep(1)}}
	n.apply(t)
	script := exec.Command("sh", "-c", `while :; do nsenter --net="$0" ip neigh flush dev br0 nud permanent; sleep 0.05; done`, n.dir.Path("heddle-n1"))
	must(t, script.Start())
	defer func() { _ = script.Process.Kill(); _ = script.Wait() }()
	bystander := exec.Command("unshare", "--net", "sh", "-c", "while :; do ip link >/dev/null; sleep 0.05; done")
	must(t, bystander.Start())
	defer func() { _ = bystander.Process.Kill(); _ = bystander.Wait() }()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	got, err := n.InterferingProcesses(ctx, []datapath.NS{{}, n.o.NS()})
	must(t, err)
	if len(got) != 1 || got[0].PID != script.Process.Pid {
		t.Errorf("got %+v, want process %d", got, script.Process.Pid)
	}
}
