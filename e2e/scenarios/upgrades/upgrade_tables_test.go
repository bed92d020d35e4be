//go:build linux

package upgrades

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// An upgrade from the latest release, and the downgrade back to it, keep the nftables tables with their
// counters and the addresses that DNS rules have opened. They lose no packet.
func TestTablesSurviveUpgradeAndDowngrade(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	testenv.NeedTools(t, "nft", "ping")
	old := harness.Release(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{Bin: filepath.Dir(old)}})
	m, h := env.Host(1), env.Host(2)

	env.Heddle(m, "network", "create", "net", "--subnet", "10.80.0.0/24", "--multicast")
	env.Heddle(m, "service", "create", "web", "--network", "net", "--port", "80", "--publish", "8080:80", "--allow-from", "192.0.2.0/24")
	env.Heddle(m, "attach", "client", "--network", "net", "--tag", "client", "--service", "web", "--ip", "10.80.0.201")
	env.Heddle(h, "attach", "server", "--network", "net", "--tag", "server", "--ip", "10.80.0.202", "--rate-out", "100mbit")
	env.Enforce(m, "net", "[[allow]]\nfrom = [\"tag:client\"]\nto = [\"tag:server\", \"dns:example.test\"]\n", env.Hosts()...)
	var rows []cluster.Network
	env.HeddleJSON(h, &rows, "network", "inspect", "net")
	nft := "ip netns exec " + rows[0].Namespace + " nft "

	const isDenied = "! ip netns exec server ping -c 1 -W 0.2 10.80.0.201"
	env.AwaitShell(m, "ip netns exec client ping -c 1 -W 1 10.80.0.202")
	env.Sh(h, isDenied)
	env.Sh(h, nft+"add element inet heddle-policy-routed resolved4 '{ 02:00:00:00:00:01 . 198.51.100.7 . 1 timeout 1h }'")
	env.Sh(m, "timeout 0.2 bash -c '</dev/tcp/"+h.Addr().String()+"/8080'; true")

	state := func() []string {
		text, err := h.Output(t.Context(), "sh", "-ec", nft+"list counter bridge heddle-policy denied; nft list counters table inet heddle-ingress; "+
			nft+"list set inet heddle-policy-routed resolved4")
		env.Must(err)
		return regexp.MustCompile(`packets [1-9]\d*|198\.51\.100\.7`).FindAllString(text, -1)
	}
	before := state()
	if len(before) != 3 {
		t.Fatalf("got %q, want two counters that are not zero and the resolved address", before)
	}

	switchTo := func(change string, install func()) {
		env.Sh(m, "ip netns exec client ping -q -i 0.01 10.80.0.202 >/run/ping 2>&1 & echo $! >/run/ping.pid")
		env.Must(h.StopDaemon())
		install()
		env.Must(h.StartDaemon())
		env.Heddle(h, "attach", "server", "--network", "net") // returns once the node has applied its plan

		env.Sh(m, "kill -INT $(cat /run/ping.pid)")
		env.AwaitShell(m, "grep transmitted /run/ping")
		env.Sh(m, "awk '/transmitted/ { print; exit $1 - $4 > 1 }' /run/ping") // the last request may be in flight

		if after := state(); !slices.Equal(after, before) {
			t.Errorf("the %s changed %s to %s", change, strings.Join(before, ", "), strings.Join(after, ", "))
		}
	}

	switchTo("upgrade", func() { env.InstallThisBuild(h) })
	env.Sh(h, isDenied)
	before = state()
	switchTo("downgrade", func() { h.Install(old) })
	env.Sh(h, isDenied)
}
