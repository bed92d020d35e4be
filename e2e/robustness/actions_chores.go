//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

type chore func(*testbed, *model.Cluster)

// changeLabels also requires green's workloads, so that checkNoFalseOutage covers their stricter rules.
func changeLabels(b *testbed, c *model.Cluster) {
	required := []string{"unknown"}
	for _, name := range slices.Sorted(maps.Keys(c.Workloads)) {
		if _, isMember := c.Workloads[name].Endpoints[model.Green]; isMember {
			required = append(required, name)
		}
	}
	onManager(
		"node update n4 --label-add zone=east", "network update blue --label team=a",
		"network update green --label team=b --label heddle.required="+strings.Join(required, ","),
		"network update blue --label-rm team", "update --rotate-keys 30d",
	)(b, c)
}

// chores carries out each of model.Chores.
var chores = map[string]chore{
	"inspect": inspectEverything,
	"diagnose": onManager(
		"support-bundle --force /run/bundle.tar.gz", "backup --plain --force /run/spare", "backup --verify /run/spare",
	),
	"labels": changeLabels,
	"tokens": func(b *testbed, c *model.Cluster) {
		onManager("token create worker", "token rotate worker")(b, c)
		b.manage(c, append([]string{"token", "revoke"}, strings.Fields(b.manage(c, "token", "ls", "-q"))...)...)
	},
	"scratch-network": useScratchNetworks,
	"floating-ip":     onManager("address create 192.168.77.101", "address rm 192.168.77.101"),
	"plugins": onManager(
		"cni install --network blue --force --bin-dir /run/cni/bin --conf-dir /run/cni/conf",
		"podman install --plugin-dir /run/netavark",
	),
	"autolock":      restartWithAutolock,
	"export":        applyExport,
	"if-not-exists": repeatSetUp,
	"attach-host":   attachHost,
}

func onManager(commands ...string) chore {
	return func(b *testbed, c *model.Cluster) {
		for _, command := range commands {
			b.manage(c, strings.Fields(command)...)
		}
	}
}

func inspectEverything(b *testbed, c *model.Cluster) {
	onManager("version", "status", "node ls", "node inspect n5", "network ls", "network inspect blue", "endpoint ls",
		"service ls", "egress ls", "device ls", "address ls", "policy ls", "context ls", "context show",
		"events --since 10m --until 0s")(b, c)

	for _, name := range c.Running() {
		w := c.Workloads[name]
		if len(w.Endpoints) == 1 && w.Kind != model.Replica {
			b.manage(c, "endpoint", "inspect", w.Host+"/"+name)
			b.heddle(w.Host, "resolve", name, "--network", w.Networks()[0])
		}
	}
	for name, s := range c.Services {
		b.manage(c, "service", "ps", s.Networks[0]+"/"+name)
	}
	for name, n := range c.Networks {
		if n.Policy != "" && c.Exists(name) {
			onManager("policy show "+name, "policy suggest "+name)(b, c)
		}
		if n.Egress.Gateway != "" {
			b.manage(c, "egress", "inspect", "partner")
		}
	}
}

// applyExport requires that the cluster matches its own export.
func applyExport(b *testbed, c *model.Cluster) {
	const path = "/run/export.toml"
	b.writeFile(c.HealthyManagers()[0], path, b.manage(c, "export")+"\n")
	b.manage(c, "apply", "--dry-run", path)
	if out := b.manage(c, "apply", path); out != "No changes." {
		b.must(fmt.Errorf("applying the export printed %q", out))
	}
}

// repeatSetUp runs a provisioning script on a cluster that already exists.
func repeatSetUp(b *testbed, c *model.Cluster) {
	manager := c.HealthyManagers()[0]
	b.heddle(manager, "init", "--if-not-exists")
	b.heddle(model.NATedNode, "join", b.addr(manager), "--if-not-exists", "--token", b.manage(c, "token", "create", "worker", "-q"))

	for range 2 {
		onManager("network create again --if-not-exists", "service create again --network again --if-not-exists")(b, c)
	}
	b.refuse(manager, "encrypted", "heddle", "network", "create", "again", "--encrypted", "--if-not-exists")
	onManager("service rm again", "network rm again")(b, c)
}

// useScratchNetworks creates networks, runs a job in one of them, and removes them.
func useScratchNetworks(b *testbed, c *model.Cluster) {
	b.manage(c, "network", "create", "scratch", "--label", "scratch=yes")

	manager := c.HealthyManagers()[0]
	job := []string{"heddle", "run", "--network", "scratch", "--name", "job", "--", "true"}
	if c.Hosts[manager].Drained {
		b.refuse(manager, "does not accept new endpoints", job...)
	} else {
		b.run(manager, job...)
	}

	onManager("network prune --force --filter label=scratch=yes", "network create here -d bridge", "network rm here")(b, c)
}

// attachHost attaches a node itself, for as long as it takes to look up its name.
func attachHost(b *testbed, c *model.Cluster) {
	host := model.Nodes[slices.IndexFunc(model.Nodes, func(name string) bool { return !c.Hosts[name].Drained })]
	b.heddle(host, "attach", "this-host", "--network", model.Blue, "--host", "--dns", "--label", "role=host")
	b.heddle(host, "resolve", "this-host", "--network", model.Blue)
	if c.Upgraded() {
		drainBehindAlias(b, c, host)
	}
	b.heddle(host, "detach", "this-host", "--grace", "0s")
}

// drainBehindAlias makes the attached host the backend of a service, whose aliases must follow its drain.
func drainBehindAlias(b *testbed, c *model.Cluster, host string) {
	prefix := b.heddle(host, "endpoint", "ls", "--local", "--filter", "name=this-host", "--format", "{{.IPv4}}")
	addr, _, _ := strings.Cut(prefix, "/")
	expect := func(listed bool) {
		for _, name := range []string{"site.example.com", "www.site.example.com"} {
			b.await(fmt.Sprintf("%s has the address %s: %t", name, addr, listed), func(ctx context.Context) error {
				out, err := b.host(host).Output(ctx, "heddle", "resolve", name, "--network", model.Blue)
				if strings.Contains(out, addr) != listed {
					return errors.Join(fmt.Errorf("the answer is %q", out), err)
				}
				return nil
			})
		}
	}

	b.manage(c, "service", "create", "site", "--network", model.Blue, "--endpoint-mode", "dnsrr", "--selector", "role=host",
		"--alias", "site.example.com", "--alias", "*.site.example.com")
	expect(true)
	b.heddle(host, "endpoint", "drain", "this-host", "--timeout", "0")
	expect(false)
	b.heddle(host, "endpoint", "activate", "this-host", "--timeout", "0")
	expect(true)
	b.manage(c, "service", "rm", "site")
}

// restartWithAutolock turns autolock on, restarts and unlocks a manager, and turns it off again.
func restartWithAutolock(b *testbed, c *model.Cluster) {
	manager := c.Managers()[0]
	b.manage(c, "update", "--autolock")
	key := b.manage(c, "unlock-key", "-q")

	b.stopDaemon(manager, "term")
	b.startDaemon(manager)
	b.sh(manager, "echo "+key+" | heddle unlock")
	b.manage(c, "update", "--autolock=false")

	// The model has no locked managers, so heed the warning and let them catch up.
	if !strings.Contains(b.warnings, "did not confirm the change") {
		return
	}
	for _, name := range c.Managers() {
		b.await(name+" needs no unlock key", func(ctx context.Context) error {
			return b.host(name).Run(ctx, "sh", "-c", `! grep -q '"sealed"' /var/lib/heddle/identity.json`)
		})
	}
}
