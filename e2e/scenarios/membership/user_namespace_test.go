//go:build linux

package membership

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const containerAddr = "192.0.2.2"

// startContainerHost starts a daemon in an unprivileged container on h, at ContainerAddr. It returns
// a function that makes a command run in the container.
func startContainerHost(env harness.Env, h *lab.Host) (inside func(args ...string) []string) {
	env.T.Helper()
	daemon, err := h.Start(lab.Command{Args: []string{"unshare", "-Urnmu", "sh", "-ec", `
		hostname container
		for dir in /run /var/lib/heddle /sys/fs/bpf; do mount -t tmpfs none $dir; done
		ip link set lo up
		exec heddle daemon 2>/run/daemon.log`}})
	if err != nil {
		env.T.Fatal(err)
	}
	inside = func(args ...string) []string {
		return append([]string{"nsenter", "-U", "-n", "-m", "-u", "--preserve-credentials", "-t", fmt.Sprint(daemon.PID())}, args...)
	}
	env.T.Cleanup(func() {
		if env.T.Failed() {
			log, _ := h.Output(context.Background(), inside("tail", "-25", "/run/daemon.log")...)
			env.T.Logf("container: end of the daemon's log:\n%s", log)
		}
		daemon.Kill()
	})

	env.AwaitShell(h, strings.Join(inside("sh -c 'test -e /run/daemon.log && heddle status'"), " "))
	env.Sh(h, fmt.Sprintf(`set -e
		ip link add container up type veth peer name eth0 netns %d
		ip addr add 192.0.2.1/24 dev container
		%s sh -ec 'ip addr add %s/24 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.1'`,
		daemon.PID(), strings.Join(inside(), " "), containerAddr))
	return inside
}

// A node works in a user namespace, where recent kernels refuse rules that rewrite packets.
func TestNodeInUserNamespace(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	inside := startContainerHost(env, h)
	run := func(args ...string) string {
		t.Helper()
		out, err := h.Output(t.Context(), inside(args...)...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}

	run("heddle", "join", h.Addr().String(), "--token", env.Heddle(h, "token", "create", "worker", "-q"))
	env.Heddle(h, "network", "create", "net")
	env.Heddle(h, "service", "create", "shop", "--network", "net", "-p", "8081:80")
	env.Attach(h, "peer", "net")
	run("heddle", "attach", "web", "--network", "net", "--service", "shop", "-p", "8080:80")
	run("heddle", "attach", "vm", "--network", "net", "--tap", "tap0") // must not break the others
	env.StartServer(h, inside(harness.InNetns("web", probe.Args("serve", "-text", "from web"))...))
	env.Serve(h)

	env.AwaitHTTP(h, "", containerAddr+":8080", containerAddr+":8081", h.Addr().String()+":8081")
	env.AwaitHTTP(h, "peer", "web", "shop")
	for _, to := range []string{"192.0.2.1", "shop"} {
		run(append([]string{"heddle", "run", "--network", "net", "--"}, probe.Args("fetch", "http://"+to+"/")...)...)
	}

	env.Enforce(h, "net", "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n")
	env.CheckHTTPBlocked(h, "", containerAddr+":8080")
	env.AwaitHTTP(h, "peer", "web")
	run("heddle", "doctor") // fails if it finds a problem

	run("heddle", "leave", "--force")
}
