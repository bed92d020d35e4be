//go:build linux

package networks

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

//heddle:tier core
func TestAttachToSeveralNetworks(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "heddle-front", "--subnet", "10.71.0.0/24")
	env.Heddle(h, "network", "create", "back", "--subnet", "10.72.0.0/24", "--internal")
	both := []string{"--network", "back", "--network", "heddle-front"}

	env.HeddleFails(h, 1, []string{"missing"}, append(append([]string{"attach", "heddle-web"}, both...), "--network", "missing")...)
	if left := env.Heddle(h, "endpoint", "ls", "--local", "-q"); left != "" {
		t.Errorf("a failed attach left endpoints: %s", left)
	}

	out := env.Heddle(h, append([]string{"attach", "heddle-web", "--ip", "10.71.0.50", "--ip", "10.72.0.50", "-p", "8080:80"}, both...)...)
	if lines := strings.Split(out, "\n"); len(lines) != 2 || !strings.Contains(lines[0], "10.72.0.50") ||
		!strings.Contains(lines[1], "10.71.0.50") || !strings.Contains(lines[1], "8080") {
		t.Errorf("attach printed:\n%s", out)
	}
	out = env.Heddle(h, append(append([]string{"run"}, both...), "ip", "-4", "-o", "addr")...)
	if !strings.Contains(out, "10.71.0.") || !strings.Contains(out, "10.72.0.") {
		t.Errorf("heddle run did not attach both networks; addresses:\n%s", out)
	}

	env.Heddle(h, append([]string{"detach", "heddle-web"}, both...)...)
	if left := env.Heddle(h, "endpoint", "ls", "--local", "-q"); left != "" {
		t.Errorf("endpoints are left: %s", left)
	}
}

// A runtime that lost its state in a reboot never sends DEL, and its new container has another ID.
//
//heddle:tier core
func TestCNIAddressReuseAfterReboot(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.PrepareForRuntimes(h)
	net := env.CreateNetwork(h, "--subnet", "10.73.0.0/24")
	env.Heddle(h, "cni", "install", "--network", net)
	add := func(id string) string {
		return `ip netns add pod && echo '{"cniVersion": "1.1.0", "name": "app", "network": "` + net + `", "runtimeConfig": {
			"ips": ["10.73.0.50"], "mac": "02:00:00:00:00:50", "aliases": {"app": ["shop"]},
			"portMappings": [{"hostPort": 8080, "containerPort": 80}]}}' |
			CNI_COMMAND=ADD CNI_CONTAINERID=` + id + ` CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0 /opt/cni/bin/heddle-cni`
	}
	env.Sh(h, add("old"))
	if err := h.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.SimulateReboot(h)
	if err := h.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(h, add("new"))
	env.Attach(h, "peer", net)
	env.CheckReachable(h, "peer", env.Endpoint(h, "new"))
	if got := env.Heddle(h, "endpoint", "ls", "--local", "--format", "{{.Name}}"); got != "new\npeer" {
		t.Errorf("the endpoints are %q, want new and peer", got)
	}
	env.Heddle(h, "detach", "new")
	env.Sh(h, "ip netns del pod")
}
