//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A node switches between the fast path's stages without losing packets, and reports the current
// stage.
func TestTheFastPath(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := w.Host(1), w.Host(2)
	net := w.network(a, "--ipv6")
	w.attach(a, "web", net)
	db := w.attach(b, "db", net)
	var rows []cluster.Network
	w.decode(b, &rows, "network", "inspect", net)
	bypasses := func(link string, want bool, within time.Duration) {
		t.Helper()
		sent := fmt.Sprintf("$(ip netns exec %s cat /sys/class/net/%s/statistics/tx_packets)", rows[0].Namespace, link)
		w.soon(within, fmt.Sprintf("frames bypass %s: %v", link, want), func(ctx context.Context) error {
			return b.Run(ctx, "sh", "-ec", fmt.Sprintf("was=%s; ip netns exec db ping -q -c 10 -i 0.01 %s; test $((%[1]s - was)) %[3]s 10",
				sent, w.endpoint(a, "web").IPv4.Addr(), map[bool]string{true: "-lt", false: "-ge"}[want]))
		})
	}
	port := "ep-" + db.ID[:12]
	is := func(stage, why string) {
		t.Helper()
		w.soon(testenv.Timeout, "node inspect", func(ctx context.Context) error {
			said, err := w.Do(ctx, a, "node", "inspect", b.Name(), "--format", "{{.FastPath}}")
			if !strings.HasPrefix(said, stage) || !strings.Contains(said, why) {
				return fmt.Errorf("got %q (%v), want stage %s and reason %s", said, err, stage, why)
			}
			return nil
		})
		bypasses(port, stage != "off", 5*time.Second)
		bypasses("vxlan0", stage == "second stage", 5*time.Second)
		for command, said := range map[string]string{"doctor": fmt.Sprint(w.examine(b)), "trace": w.ok(b, "trace", "-v", "db", "web")} {
			if !strings.Contains(said, why) {
				t.Errorf("the output of %s does not contain %q:\n%s", command, why, said)
			}
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	defer w.stream(a, "web", addrs(db)...)()
	is("second stage", "second stage")

	w.sh(b, "iptables-nft -A INPUT -p udp --dport 4789 -m limit --limit 1/s -j ACCEPT")
	is("first stage", "ip filter INPUT")
	w.sh(b, "nft delete table ip filter; umount /sys/fs/bpf")
	is("off", "mount -t bpf")
	w.sh(b, "mount -t bpf bpf /sys/fs/bpf")
	is("second stage", "second stage")

	must(b.KillDaemon())
	bypasses("vxlan0", true, 5*time.Second)
	bypasses(port, false, 15*time.Second) // the maps have expired
	file := filepath.Join(t.TempDir(), "heddle.toml")
	must(os.WriteFile(file, []byte("fast-path = false\n"), 0o600))
	must(b.StartDaemon("--config", file))
	is("off", "fast-path is false")
}
