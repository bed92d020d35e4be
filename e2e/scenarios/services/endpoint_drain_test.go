//go:build linux

package services

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// A drained container gets no request on any path: from a released node, from a node that only forwards a
// port, and with affinity or a preference for it.
//
//heddle:tier release
func TestEndpointDrain(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 3})
	a, b, old, forwarder := hosts.Host(1), hosts.Host(2), hosts.Host(3), hosts.Host(4)
	hosts.Must(old.StopDaemon())
	old.Install(harness.Release(t))
	hosts.Must(old.StartDaemon())
	hosts.MarkModified(old)
	hosts.Must(hosts.Form(t.Context()))

	env := maintenanceEnv{DockerEnv: hosts.StartEngines([]*lab.Host{a, b})}
	env.ImportNginx(a, b)
	env.Sh(a, `heddle network create shop && heddle network create back &&
		heddle service create store --network shop --port 80 -p 8080:80 --affinity client`)
	run := func(h *lab.Host, name string, flags ...string) {
		env.AwaitDockerNetworks(h, "back", "shop")
		args := []string{"run", "-d", "--name", name, "--hostname", name, "--network", "name=shop,alias=web", "--label", "heddle.service=store"}
		env.Docker(h, append(append(args, flags...), dockerd.Nginx)...)
		env.expect(h, "endpoint activate "+name, "exit 0")
	}
	run(a, "v1", "--network", "back", "--label", "heddle.lifecycle=false")
	env.Attach(a, "near", "shop")
	env.Attach(old, "far", "shop")

	paths := []harness.HTTPPath{{Host: a, Workload: "near", URL: "http://store"}, {Host: a, Workload: "near", URL: "http://web"}, {Host: old, Workload: "far", URL: "http://store"}, {Host: old, Workload: "far", URL: "http://web"}}
	for _, h := range []*lab.Host{a, old, forwarder} {
		url := "http://" + netip.AddrPortFrom(h.Addr(), 8080).String()
		env.AwaitPrints(b, "busybox timeout 2 busybox wget -qO- "+url+"; true", "v1")
		paths = append(paths, harness.HTTPPath{Host: b, URL: url})
	}
	load := env.StartLoad(20, paths...)
	load.AwaitOnly("v1")
	load.Stop("ok")
	run(b, "v2", "-e", "START_DELAY=1")

	load = env.StartLoad(20, paths...)
	held, err := harness.ConnSpec{NS: harness.NetnsPath(old, "far"), Proto: "tcp", To: netip.AddrPortFrom(env.ContainerAddr(a, "v1", "shop"), 80)}.Dial()
	env.Must(err)
	defer held.Close()
	env.expect(a, "endpoint drain --grace 1s $(docker ps -q)", "to v1 (from far", "v1 is drained", "exit 0")
	load.AwaitOnly("v2")
	load.Stop("ok")

	env.Must(errors.Join(held.Close(), a.StopDaemon(), a.StartDaemon()))
	env.awaitOutput(a, "heddle endpoint activate v1", "status")
	env.awaitOutput(a, "v1 on n1 is drained", "trace", "-v", "near", "store")
	env.expect(a, "doctor", "heddle endpoint activate v1")
	env.expect(b, "service ps store", "drained")
	if out := env.transcript(b, "endpoint ls"); strings.Count(out, "drained") != 2 {
		t.Error("want v1 to be drained in both networks")
	}

	env.Heddle(a, "service", "update", "store", "--affinity", "none", "--prefer", "local")
	env.Attach(b, "beside", "shop")
	load = env.StartLoad(20, append(paths, harness.HTTPPath{Host: b, Workload: "beside", URL: "http://store"})...)
	env.expect(a, "endpoint activate v1", "exit 0")
	env.expect(b, "endpoint drain v2", "exit 0")
	env.Docker(b, "kill", "v2")
	load.AwaitOnly("v1")
	load.Stop("ok")

	env.expect(a, "endpoint drain v1 --timeout 0", "last backend of service store", "exit 0")
	env.Docker(a, "restart", "v1")
	env.AwaitBackend("v1", "")
	env.Docker(a, "rm", "-f", "v1")
}

func TestDrainIfRedundant(t *testing.T) {
	harness.Parallel(t)
	env := maintenanceEnv{DockerEnv: harness.DockerEnv{Env: harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2})}}
	m, other, a, b := env.Host(1), env.Host(3), env.Host(4), env.Host(5)
	const drain = "node drain --if-redundant --timeout 0 "
	env.Sh(m, "heddle network create shop && heddle service create store --network shop --port 80")
	env.Attach(a, "w1", "shop", "--service", "store")
	env.expect(a, drain, "last backend of service store", "exit 1")

	env.Attach(b, "w2", "shop", "--service", "store")
	env.expect(b, "endpoint drain w2 --timeout 0", "exit 0")
	env.expect(a, drain, "w2 on n5 is drained", "exit 1")
	env.expect(b, "endpoint activate w2 --timeout 0", "exit 0")
	env.expect(a, drain, "exit 0")
	env.expect(a, "node activate", "exit 0")

	// Of each pair, only one can go.
	out := env.Stdout(m, "for n in n2 n3 n4 n5; do heddle "+drain+"$n 2>&1 & done; wait")
	if strings.Count(out, "has availability drain") != 2 || strings.Count(out, "is not redundant") != 2 {
		t.Fatalf("concurrent drains printed:\n%s", out)
	}
	env.Sh(m, "for n in n2 n3 n4 n5; do heddle node update $n --availability active; done")

	env.Must(other.StopDaemon())
	env.expect(m, drain, "no quorum without it (n3 does not respond)", "exit 1")
	env.expect(m, drain+"n3", "cannot tell", "exit 1")
	if out := env.transcript(m, "node ls"); strings.Contains(out, "drain") {
		t.Error("a refused drain has changed a node")
	}
	env.Must(other.StartDaemon())
}
