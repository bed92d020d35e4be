//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

func TestAliasesAndExternalServices(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, outside := env.Host(1), env.Host(2), env.Host(3)
	db := outside.Addr().String()
	env.startResolvers(m, w)
	env.serve(outside)
	env.heddle(m, "network", "create", "blue")
	env.heddle(m, "service", "create", "proxy", "--network", "blue", "--port", "80", "--alias", "*.Shop.example.")
	env.heddle(m, "service", "create", "db", "--network", "blue", "--external", "192.0.2.9,2001:db8::9")
	env.heddle(m, "attach", "web", "--network", "blue", "--service", "proxy")
	env.heddle(w, "attach", "app", "--network", "blue", "--tag", "app")
	env.serveIn(m, "web")

	fetch := func(name string) []string {
		return inNetns("app", probe.Args("fetch", "-timeout", "1s", "http://"+name+"/"))
	}
	env.awaitOutput(w, "from web", fetch("www.shop.example")...)
	env.checkDNSAnswer(w, "app", "NOERROR 192.0.2.53", "shop.example")
	env.checkDNSAnswer(w, "app", "NOERROR 2001:db8::9", "-type", "AAAA", "db")
	env.heddle(w, "service", "update", "db", "--external", db, "--alias-add", "db.shop.example")
	env.awaitOutput(w, "from outside", fetch("db.shop.example")...)

	env.checkOutput(m, "heddle service ls", "external: "+db)
	env.checkOutput(w, "heddle trace app www.shop.example", "web")
	env.checkOutput(w, "heddle trace app db.shop.example --port 80", db)
	env.sh(w, "! { heddle status; heddle doctor; } 2>&1 | grep 'service db'")
	env.sh(m, "heddle export > /run/all.toml && grep -F '*.shop.example' /run/all.toml && heddle apply /run/all.toml")

	// A workload gets neither the external service nor a name of a service, and a wildcard only by permission.
	env.sh(m, "heddle attach rival --network blue --service db --alias 'www.shop.example,*.dev.example' 2>/run/warnings")
	for _, warning := range []string{"service is external", "takes precedence", "heddle.wildcard-domains=dev.example"} {
		env.checkOutput(m, "cat /run/warnings", warning)
	}
	env.serveIn(m, "rival")
	env.awaitOutput(w, "from rival", fetch("rival")...)
	env.checkDNSAnswer(w, "app", "NOERROR 192.0.2.53", "a.dev.example")
	env.heddleFails(m, 1, []string{"top-level domain"}, "network", "update", "blue", "--label", "heddle.wildcard-domains=com")
	env.heddle(m, "network", "update", "blue", "--label", "heddle.wildcard-domains=dev.example")

	env.stopDaemons(m, w)
	env.startDaemons(m, w)
	env.awaitOutput(w, "from rival", fetch("a.dev.example")...)
	env.awaitOutput(w, "from web", fetch("www.shop.example")...)
	env.checkDNSAnswer(w, "app", "NOERROR "+db, "tasks.db")

	// Only a rule for the address opens an external service.
	const rule = "[[allow]]\nfrom = 'tag:app'\nports = '80'\n"
	env.enforce(m, "blue", rule+"to = 'dns:*.shop.example'\nprivate = true\n", m, w)
	env.checkDNSAnswer(w, "app", "NOERROR "+db, "db.shop.example")
	env.checkHTTPBlocked(w, "app", db)
	env.checkOutput(m, "! heddle policy check app db.shop.example:80", "denied")
	env.enforce(m, "blue", rule+fmt.Sprintf("to = '%s'\n", db), m, w)
	env.awaitOutput(w, "from outside", fetch("db")...)
	env.heddle(m, "policy", "check", "app", "db:80")
}

// aliasesCheckBesideBridge checks aliases in a container that is also on a bridge of its engine. run starts
// a container with aliases in a network.
func (env testEnv) aliasesCheckBesideBridge(h *lab.Host, exec string, run func(name, network, alias string) netip.Addr) {
	env.t.Helper()
	site := netip.MustParseAddr("192.0.2.80")
	env.heddle(h, "service", "create", "site", "--network", "proxy", "--external", site.String(), "--alias", "*.shop.test")
	run("rival", "local", "www.shop.test")
	exact, wild := run("exact", "local", "exact.dev.test"), run("wild", "proxy", "*.dev.test")

	env.awaitShell(h, "heddle status 2>&1 | grep heddle.wildcard-domains=dev.test")
	env.namesCheck(h, exec, "site", site)
	env.namesCheck(h, exec, "www.shop.test", site)
	env.namesCheck(h, exec, "shop.test", namesWildcard)
	env.namesCheck(h, exec, "a.dev.test", namesWildcard)

	env.heddle(h, "network", "update", "proxy", "--label", "heddle.wildcard-domains=dev.test")
	env.namesAwait(h, exec, "a.dev.test", wild)
	env.namesCheck(h, exec, "exact.dev.test", exact)
}

func TestAliasesInDocker(t *testing.T) {
	t.Parallel()
	needDocker(t)
	hosts := startCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	hosts.namesSetUp(h)
	env := hosts.startEngines([]*lab.Host{h})
	env.awaitDockerNetworks(h, "proxy")
	env.docker(h, "network", "create", "local")
	env.runContainer(h, "app", "local", "--network=proxy", "--volume=/run/lookup:/lookup")

	env.aliasesCheckBesideBridge(h, "docker exec app", func(name, network, alias string) netip.Addr {
		return env.runContainer(h, name, network, "--network-alias="+alias)
	})
	env.sh(h, "docker rm -f $(docker ps -q) && docker network rm local")
}

func TestAliasesInPodman(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.namesSetUp(h)
	env.prepareForRuntimes(h)
	env.usePodman(h, "netavark")
	env.heddle(h, "podman", "install")
	env.sh(h, `set -e
		sed -i 's,helper_binaries_dir = \[,&"/opt/heddle-aardvark/bin"\, ,' /run/lab/podman-netavark.conf
		podman network create -d heddle proxy
		podman network create local
		podman run -d --name app --no-hosts -v /run/lookup:/lookup --network proxy,local busybox sleep 1000`)

	env.aliasesCheckBesideBridge(h, "podman exec app", func(name, network, alias string) netip.Addr {
		env.sh(h, fmt.Sprintf("podman run -d --name %s --network %s --network-alias '%s' busybox sleep 1000", name, network, alias))
		return netip.MustParseAddr(env.stdout(h, "podman inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "+name))
	})
}
