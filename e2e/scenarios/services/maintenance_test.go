//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// maintainedProject has a backend that needs a second to listen, and a sidecar in its namespace.
const maintainedProject = `
services:
  web:
    image: ` + dockerd.Nginx + `
    hostname: HOST
    restart: unless-stopped
    environment: {START_DELAY: "1"}
    labels: {heddle.service: store}
  sidecar:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
    restart: always
    network_mode: service:web
networks:
  default: {external: true, name: app}
`

// maintenanceEnv has three managers, of which the first two run Docker and may have the floating IP,
// a worker, and an external client.
type maintenanceEnv struct {
	harness.DockerEnv
	a, b, manager, worker, client *lab.Host
}

var maintainedIP = netip.MustParseAddr("192.168.77.241")

func TestHostMaintenance(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 1, Spare: 1})
	env := maintenanceEnv{
		DockerEnv: hosts.StartEngines(hosts.Hosts()[:2]),
		a:         hosts.Host(1), b: hosts.Host(2), manager: hosts.Host(3), worker: hosts.Host(4), client: hosts.Host(5),
	}
	env.ImportNginx(env.a, env.b)

	env.Heddle(env.manager, "network", "create", "app")
	env.Heddle(env.manager, "service", "create", "store", "--network", "app", "--publish", "80:80", "--health", "tcp", "--health-port", "80")
	for _, h := range []*lab.Host{env.a, env.b} {
		env.Heddle(env.manager, "node", "update", h.Name(), "--label-add", "edge=yes")
		env.AwaitDockerNetworks(h, "app")
		env.Must(os.WriteFile(h.Path("/run/shop.yml"), []byte(strings.ReplaceAll(maintainedProject, "HOST", h.Name())), 0o600))
		env.Compose(h, "shop", "up", "-d")
		env.Heddle(env.manager, "node", "activate", h.Name())
	}
	env.Heddle(env.manager, "address", "create", maintainedIP.String(), "--node-label", "edge=yes")

	for _, step := range []struct {
		name string
		run  func(maintenanceEnv)
	}{
		{"rolling reboot", maintenanceEnv.checkRollingReboot},
		{"open connections and the last backend", maintenanceEnv.checkDrainWaits},
		{"worker", maintenanceEnv.checkWorker},
		{"leave and uninstall", maintenanceEnv.checkRemoval},
	} {
		if !t.Run(step.name, func(t *testing.T) { env.T = t; step.run(env) }) {
			return
		}
	}
}

// transcript runs a heddle command, and returns its output, its warnings and its exit code as text.
func (env maintenanceEnv) transcript(h *lab.Host, line string) string {
	env.T.Helper()
	out := env.Stdout(h, h.Program("heddle")+" "+line+" 2>&1; echo exit $?")
	env.T.Logf("%s: heddle %s\n%s", h.Name(), line, out)
	return out
}

// expect runs a heddle command, whose transcript must contain all of want.
func (env maintenanceEnv) expect(h *lab.Host, line string, want ...string) {
	env.T.Helper()
	out := env.transcript(h, line)
	for _, text := range want {
		if !strings.Contains(out, text) {
			env.T.Fatalf("heddle %s did not print %q", line, text)
		}
	}
}

// awaitOutput waits until the output of a heddle command contains want, whatever its exit code.
func (env maintenanceEnv) awaitOutput(h *lab.Host, want string, args ...string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, fmt.Sprintf("heddle %s prints %q", args, want), func(ctx context.Context) error {
		if out, _ := env.Do(ctx, h, args...); !strings.Contains(out, want) {
			return errors.New(out)
		}
		return nil
	})
}

func (env maintenanceEnv) checkRunning(h *lab.Host, want string) {
	env.T.Helper()
	if got := env.Stdout(h, "docker ps --format '{{.Names}}' | sort | xargs"); got != want {
		env.T.Fatalf("%s runs %q, want %q", h.Name(), got, want)
	}
}

// checkRollingReboot drains, reboots and activates both hosts under load. One of them has the
// floating IP at first, and the other has it when its turn comes.
func (env maintenanceEnv) checkRollingReboot() {
	env.Docker(env.a, "run", "-d", "--name", "off", "--network", "app", "--restart", "unless-stopped", "--stop-signal", "KILL", dockerd.Busybox, "sleep", "1000")
	env.Docker(env.a, "stop", "off")

	var paths []harness.HTTPPath
	for _, addr := range []netip.Addr{maintainedIP, env.worker.Addr()} {
		path := harness.HTTPPath{Host: env.client, URL: "http://" + addr.String() + "/"}
		env.WaitFor(harness.SlowTimeout, path.URL+" responds", func(ctx context.Context) error {
			return env.client.Run(ctx, "busybox", "timeout", "2", "busybox", "wget", "-qO-", path.URL)
		})
		paths = append(paths, path)
	}

	load := env.StartLoad(20, paths...)
	for _, h := range []*lab.Host{env.a, env.b} {
		if out := env.transcript(h, "node drain"); strings.Contains(out, "warning") || !strings.HasSuffix(out, "exit 0") {
			env.T.Fatal("want a drain without warnings")
		}

		env.CyclePower(h)
		env.awaitOutput(h, "shop-web-1); to start them, run `heddle node activate "+h.Name()+"`", "status")

		env.expect(env.manager, "node activate "+h.Name(), "exit 0")
		env.checkRunning(h, "shop-sidecar-1 shop-web-1")
	}
	load.Stop("ok")
	env.Docker(env.a, "rm", "off")
}

// checkDrainWaits drains a host that has open connections, a name's only workload and, once the
// other host is drained too, the service's last backend.
func (env maintenanceEnv) checkDrainWaits() {
	db := env.RunContainer(env.a, "db", "app", "--restart", "always")
	env.RunContainer(env.a, "manual", "none")
	env.Heddle(env.a, "attach", "--container", "manual", "--network", "app")
	env.Heddle(env.worker, "attach", "user", "--network", "app")
	env.awaitOutput(env.worker, db.String(), "resolve", "db", "--network", "app")
	env.Heddle(env.manager, "node", "drain", env.b.Name())

	var held []net.Conn
	for _, path := range []harness.ConnSpec{
		{NS: harness.NetnsPath(env.worker, "user"), Proto: "tcp", To: netip.AddrPortFrom(env.ContainerAddr(env.a, "shop-web-1", "app"), 80)},
		{NS: harness.NetnsPath(env.client, ""), Proto: "tcp", To: netip.AddrPortFrom(env.a.Addr(), 80)},
	} {
		conn, err := path.Dial()
		env.Must(err)
		defer conn.Close()
		held = append(held, conn)
	}
	env.expect(env.manager, "node drain n1 --timeout 4s",
		"last backend of service store", "replica of db, manual;", "2 connections to shop-web-1", "1 connection through", "exit 1")
	env.expect(env.manager, "node drain n1 --grace 100ms", "user)", "floating IPs (from "+env.client.Addr().String(), "exit 0")
	for _, conn := range held {
		conn.Close()
	}
	env.expect(env.manager, "node drain n1", "exit 0")
	env.expect(env.worker, "resolve db --network app", db.String())

	// Compose fails to start what it has stopped or replaced. Both come back.
	for h, command := range map[*lab.Host]string{env.a: "restart web", env.b: "up -d --force-recreate --no-deps web"} {
		if err := h.Run(env.T.Context(), "sh", "-c", "docker compose -p shop -f /run/shop.yml "+command); err == nil {
			env.T.Errorf("compose %s succeeded on a drained node", command)
		}
		env.awaitOutput(h, "availability is drain (shop-web-1)", "status")
	}
	env.Docker(env.a, "restart", "manual") // heddle attached it, and knows that it is not new
	env.WaitFor(harness.SlowTimeout, "the restarted container is attached again", func(ctx context.Context) error {
		return env.a.Run(ctx, "docker", "exec", "manual", "ping", "-c", "1", "-W", "1", db.String())
	})
	env.Docker(env.a, "rm", "-f", "manual")
	env.expect(env.a, "doctor", "availability is drain (shop-web-1)", "exit 1")
	env.expect(env.a, "node activate", "exit 0")
	env.checkRunning(env.a, "db shop-sidecar-1 shop-web-1")
	env.Heddle(env.manager, "node", "update", env.b.Name(), "--availability", "active")
	env.awaitOutput(env.b, "shop-web-1", "endpoint", "ls", "--local")
}

func (env maintenanceEnv) checkWorker() {
	env.expect(env.worker, "node drain n1", "only itself", "exit 1")
	env.expect(env.worker, "node drain --timeout 0", "n4 has availability drain", "exit 0")
	env.expect(env.worker, "node activate", "n4 has availability active", "exit 0")
	env.Heddle(env.manager, "node", "drain", "n4", "--timeout", "0")
	env.expect(env.worker, "node activate", "run this command on a manager", "exit 1")
	env.Heddle(env.manager, "node", "activate", "n4")
	env.Heddle(env.worker, "detach", "user")
}

// checkRemoval checks that no heddle network stays in Docker, even if containers were using it.
func (env maintenanceEnv) checkRemoval() {
	env.expect(env.b, "docker uninstall", "shop-web-1", "--force", "exit 1")
	env.expect(env.b, "docker uninstall --force", "shop-web-1", "exit 0")
	env.awaitOutput(env.b, "systemctl restart heddle", "status")
	env.Must(env.CheckDockerNetworks(env.T.Context(), env.b, nil))
	env.Must(errors.Join(env.b.StopDaemon(), env.b.StartDaemon()))
	env.AwaitDockerNetworks(env.b, "app")

	env.Heddle(env.a, "detach", "db", "--grace", "0s")
	env.expect(env.a, "leave --force", "containers: db, shop-web-1;", "two managers", "exit 0")
	env.Must(env.CheckDockerNetworks(env.T.Context(), env.a, nil))
	env.checkRunning(env.a, "db shop-sidecar-1 shop-web-1")

	env.Heddle(env.manager, "node", "promote", "n4")
	if out := env.transcript(env.manager, "node ls --filter name=n4"); strings.Contains(out, "Unreachable") {
		env.T.Error("a manager that was just promoted is listed as unreachable")
	}
	env.awaitOutput(env.manager, "Reachable", "node", "ls", "--filter", "name=n4")
	env.expect(env.manager, "node rm --force n4", "two managers", "exit 0")
}
