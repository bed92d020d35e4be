//go:build linux

package networks

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A node switches between the fast path's stages without losing packets, and reports the current
// stage.
func TestFastPathStages(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "web", net)
	db := env.Attach(b, "db", net)
	var rows []cluster.Network
	env.HeddleJSON(b, &rows, "network", "inspect", net)
	awaitBypass := func(link string, want bool, within time.Duration) {
		t.Helper()
		sent := fmt.Sprintf("$(ip netns exec %s cat /sys/class/net/%s/statistics/tx_packets)", rows[0].Namespace, link)
		env.WaitFor(within, fmt.Sprintf("frames bypass %s: %v", link, want), func(ctx context.Context) error {
			return b.Run(ctx, "sh", "-ec", fmt.Sprintf("was=%s; ip netns exec db ping -q -c 10 -i 0.01 %s; test $((%[1]s - was)) %[3]s 10",
				sent, env.Endpoint(a, "web").IPv4.Addr(), map[bool]string{true: "-lt", false: "-ge"}[want]))
		})
	}
	port := "ep-" + db.ID[:12]
	checkStage := func(stage, reason string) {
		t.Helper()
		env.WaitFor(testenv.Timeout, "node inspect", func(ctx context.Context) error {
			output, err := env.Do(ctx, a, "node", "inspect", b.Name(), "--format", "{{.FastPath}}")
			if !strings.HasPrefix(output, stage) || !strings.Contains(output, reason) {
				return fmt.Errorf("got %q (%v), want stage %s and reason %s", output, err, stage, reason)
			}
			return nil
		})
		awaitBypass(port, stage != "off", 5*time.Second)
		awaitBypass("vxlan0", stage == "second stage", 5*time.Second)
		if output := fmt.Sprint(env.Doctor(b)); !strings.Contains(output, reason) {
			t.Errorf("the findings of doctor do not contain %q:\n%s", reason, output)
		}
		printed := strings.ReplaceAll(reason, "second stage", "host-stack bypass") // JSON has the released name
		if output := env.Heddle(b, "trace", "-v", "db", "web"); !strings.Contains(output, printed) {
			t.Errorf("the output of trace does not contain %q:\n%s", printed, output)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	defer env.StartPing(a, "web", harness.EndpointAddrs(db)...)()
	checkStage("second stage", "second stage")

	env.Sh(b, "iptables-nft -A INPUT -p udp --dport 4789 -m limit --limit 1/s -j ACCEPT")
	checkStage("first stage", "ip filter INPUT")
	// The deletion makes the daemon read its pins, and each lookup keeps a plain umount from succeeding.
	env.Sh(b, "nft delete table ip filter; umount --lazy /sys/fs/bpf")
	checkStage("off", "mount -t bpf")
	env.Sh(b, "mount -t bpf bpf /sys/fs/bpf")
	checkStage("second stage", "second stage")

	must(b.KillDaemon())
	awaitBypass("vxlan0", true, 5*time.Second)
	awaitBypass(port, false, 15*time.Second) // the maps have expired
	file := filepath.Join(t.TempDir(), "heddle.toml")
	must(os.WriteFile(file, []byte("fast-path = false\n"), 0o600))
	must(b.StartDaemon("--config", file))
	checkStage("off", "fast-path is false")
}
