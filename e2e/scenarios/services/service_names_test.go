//go:build linux

package services

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

func TestAliasesAndExternalServices(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, outside := env.Host(1), env.Host(2), env.Host(3)
	db := outside.Addr().String()
	env.StartResolvers(m, w)
	env.Serve(outside)
	env.Heddle(m, "network", "create", "blue")
	env.Heddle(m, "service", "create", "proxy", "--network", "blue", "--port", "80", "--alias", "*.Shop.example.")
	env.Heddle(m, "service", "create", "db", "--network", "blue", "--external", "192.0.2.9,2001:db8::9")
	env.Heddle(m, "attach", "web", "--network", "blue", "--service", "proxy")
	env.Heddle(w, "attach", "app", "--network", "blue", "--tag", "app")
	env.ServeIn(m, "web")

	fetch := func(name string) []string {
		return harness.InNetns("app", probe.Args("fetch", "-timeout", "1s", "http://"+name+"/"))
	}
	env.AwaitOutput(w, "from web", fetch("www.shop.example")...)
	env.CheckDNSAnswer(w, "app", "NOERROR 192.0.2.53", "shop.example")
	env.CheckDNSAnswer(w, "app", "NOERROR 2001:db8::9", "-type", "AAAA", "db")
	env.Heddle(w, "service", "update", "db", "--external", db, "--alias-add", "db.shop.example")
	env.AwaitOutput(w, "from outside", fetch("db.shop.example")...)

	env.CheckOutput(m, "heddle service ls", "external: "+db)
	env.CheckOutput(w, "heddle trace app www.shop.example", "web")
	env.CheckOutput(w, "heddle trace app db.shop.example --port 80", db)
	env.Sh(w, "! { heddle status; heddle doctor; } 2>&1 | grep 'service db'")
	env.Sh(m, "heddle export > /run/all.toml && grep -F '*.shop.example' /run/all.toml && heddle apply /run/all.toml")

	// A workload gets neither the external service nor a name of a service, and a wildcard only by permission.
	env.Sh(m, "heddle attach rival --network blue --service db --alias 'www.shop.example,*.dev.example' 2>/run/warnings")
	for _, warning := range []string{"service is external", "takes precedence", "heddle.wildcard-domains=dev.example"} {
		env.CheckOutput(m, "cat /run/warnings", warning)
	}
	env.ServeIn(m, "rival")
	env.AwaitOutput(w, "from rival", fetch("rival")...)
	env.CheckDNSAnswer(w, "app", "NOERROR 192.0.2.53", "a.dev.example")
	env.HeddleFails(m, 1, []string{"top-level domain"}, "network", "update", "blue", "--label", "heddle.wildcard-domains=com")
	env.Heddle(m, "network", "update", "blue", "--label", "heddle.wildcard-domains=dev.example")

	env.StopDaemons(m, w)
	env.StartDaemons(m, w)
	env.AwaitOutput(w, "from rival", fetch("a.dev.example")...)
	env.AwaitOutput(w, "from web", fetch("www.shop.example")...)
	env.CheckDNSAnswer(w, "app", "NOERROR "+db, "tasks.db")

	// Only a rule for the address opens an external service.
	const rule = "[[allow]]\nfrom = 'tag:app'\nports = '80'\n"
	env.Enforce(m, "blue", rule+"to = 'dns:*.shop.example'\nprivate = true\n", m, w)
	env.CheckDNSAnswer(w, "app", "NOERROR "+db, "db.shop.example")
	env.CheckHTTPBlocked(w, "app", db)
	env.CheckOutput(m, "! heddle policy check app db.shop.example:80", "denied")
	env.Enforce(m, "blue", rule+fmt.Sprintf("to = '%s'\n", db), m, w)
	env.AwaitOutput(w, "from outside", fetch("db")...)
	env.Heddle(m, "policy", "check", "app", "db:80")
}

// aliasesCheckBesideBridge checks aliases in a container that is also on a bridge of its engine. run starts
// a container with aliases in a network.
func aliasesCheckBesideBridge(env harness.Env, h *lab.Host, exec string, run func(name, network, alias string) netip.Addr) {
	env.T.Helper()
	site := netip.MustParseAddr("192.0.2.80")
	env.Heddle(h, "service", "create", "site", "--network", "proxy", "--external", site.String(), "--alias", "*.shop.test")
	run("rival", "local", "www.shop.test")
	exact, wild := run("exact", "local", "exact.dev.test"), run("wild", "proxy", "*.dev.test")

	env.AwaitShell(h, "heddle status 2>&1 | grep heddle.wildcard-domains=dev.test")
	env.CheckLookup(h, exec, "site", site)
	env.CheckLookup(h, exec, "www.shop.test", site)
	env.CheckLookup(h, exec, "shop.test", harness.WildcardAddr)
	env.CheckLookup(h, exec, "a.dev.test", harness.WildcardAddr)

	env.Heddle(h, "network", "update", "proxy", "--label", "heddle.wildcard-domains=dev.test")
	env.AwaitLookup(h, exec, "a.dev.test", wild)
	env.CheckLookup(h, exec, "exact.dev.test", exact)
}

//heddle:tier release
func TestAliasesInDocker(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	hosts.SetUpLookups(h)
	env := hosts.StartEngines([]*lab.Host{h})
	env.AwaitDockerNetworks(h, "proxy")
	env.Docker(h, "network", "create", "local")
	env.RunContainer(h, "app", "local", "--network=proxy", "--volume=/run/lookup:/lookup")

	aliasesCheckBesideBridge(env.Env, h, "docker exec app", func(name, network, alias string) netip.Addr {
		return env.RunContainer(h, name, network, "--network-alias="+alias)
	})
	env.Sh(h, "docker rm -f $(docker ps -q) && docker network rm local")
}

//heddle:tier release
func TestAliasesInPodman(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.SetUpLookups(h)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Heddle(h, "podman", "install")
	env.Sh(h, `set -e
		sed -i 's,helper_binaries_dir = \[,&"/opt/heddle-aardvark/bin"\, ,' /run/lab/podman-netavark.conf
		podman network create -d heddle proxy
		podman network create local
		podman run -d --name app --no-hosts -v /run/lookup:/lookup --network proxy,local busybox sleep 1000`)

	aliasesCheckBesideBridge(env, h, "podman exec app", func(name, network, alias string) netip.Addr {
		env.Sh(h, fmt.Sprintf("podman run -d --name %s --network %s --network-alias '%s' busybox sleep 1000", name, network, alias))
		return netip.MustParseAddr(env.Stdout(h, "podman inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "+name))
	})
}
