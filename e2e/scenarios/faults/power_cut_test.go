//go:build linux

package faults

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const siteDefinitions = `
[[network]]
name = "shop"
encrypted = true

[[service]]
name = "proxy"
network = "shop"
publish = ["80:80"]

[[service]]
name = "web"
network = "shop"
port = ["80"]
label = ["traefik.enable=true", 'traefik.http.routers.shop.rule=PathPrefix("/")', "heddle.metrics.port=80"]

[[policy]]
network = "shop"
allow = [
  { from = "outside", to = "tag:proxy", ports = "80/tcp" },
  { from = "tag:proxy", to = "tag:web", ports = "80/tcp" },
  { from = "tag:web", to = "outside" },
]
`

const (
	siteProxyConfig = harness.StateDir + "/traefik.yml" // on the disk that survives a power cut
	nasAddr         = "192.0.2.7"
)

// siteEnv is a manager and a worker, which each run Traefik and a replica. The third host has the
// client and the LAN's DNS server.
type siteEnv struct {
	harness.DockerEnv
	client  *lab.Host
	powerOn map[string]func(context.Context) (*lab.Host, error) // by the name of a host that is off
}

// All hosts of a site lose power, and only one returns. It serves without any command.
func TestLoneSurvivorOfPowerCut(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, dockerd.Traefik.Program, "dnsmasq")
	env := startSite(t)

	for _, c := range []struct {
		name, survivor, other string
		losesRecords          bool
	}{
		{"manager without its saved records", "n1", "n2", true},
		{"worker with its saved records", "n2", "n1", false},
	} {
		env.cutPower()
		h := env.boot(c.survivor)
		if c.losesRecords {
			env.Must(os.Remove(h.Path(harness.StateDir + "/peers.jsonl")))
		}
		t.Logf("%s: serves %.1f s after its containers started", c.name, env.startAlone(h).Seconds())

		replica := env.ContainerAddr(h, "web", "shop")
		env.CheckOutput(h, "docker exec web wget -qO- http://127.0.0.12:5382/prometheus", replica.String()+":80")
		env.CheckOutput(h, "docker exec web nslookup -type=a nas.", nasAddr)
		if slices.Contains(env.Managers(), h) {
			env.Heddle(h, "node", "drain", "--timeout", "0")
			env.Heddle(h, "node", "activate")
		}

		env.startUnits(env.boot(c.other))
		env.awaitBothReplicas()
	}
}

func startSite(t *testing.T) siteEnv {
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	env := siteEnv{
		DockerEnv: harness.DockerEnv{Env: hosts, Engines: map[*lab.Host]*dockerd.Engine{}},
		client:    hosts.Host(3), powerOn: map[string]func(context.Context) (*lab.Host, error){},
	}
	t.Cleanup(env.closeEngines)

	env.StopDaemons(env.client)
	_, err := env.client.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--local=/#/", "--host-record=nas," + nasAddr,
	}})
	env.Must(err)

	env.WriteFile(env.Host(1), "/run/cluster.toml", siteDefinitions)
	env.Heddle(env.Host(1), "apply", "/run/cluster.toml")
	for _, h := range env.nodes() {
		env.configure(h)
		env.deploy(h)
	}
	env.awaitBothReplicas()
	return env
}

func (env siteEnv) nodes() []*lab.Host { return env.Hosts()[:2] }

// configure sets up what a host of the lab forgets with its power.
func (env siteEnv) configure(h *lab.Host) {
	env.Engines[h] = dockerd.New(h)
	env.WriteFile(h, "/etc/resolv.conf", fmt.Sprintln("nameserver", env.client.Addr()))
}

func (env siteEnv) deploy(h *lab.Host) {
	env.Must(env.Engines[h].Start(env.T.Context()))
	env.ImportNginx(h)
	env.WriteFile(h, siteProxyConfig, "global: {checkNewVersion: false}\n"+harness.CodeBlocks(env.T, "ingress.md", "yaml")[0])
	env.AwaitDockerNetworks(h, "shop")

	run := func(service string, args ...string) {
		network := fmt.Sprintf("name=shop,driver-opt=heddle.service=%s,driver-opt=heddle.tags=%[1]s", service)
		env.Docker(h, append([]string{"run", "-d", "--restart", "unless-stopped", "--name", service, "--network", network}, args...)...)
	}
	// Until their checks pass, the survivor's containers rank below the dead host's, which were healthy.
	check := []string{"--health-cmd", "wget -qO /dev/null http://127.0.0.1/", "--health-start-period", "180s", "--health-start-interval", "1s"}
	run("web", append(check, "--hostname", h.Name(), "--label", "heddle.discovery=prometheus", dockerd.Nginx)...)
	run("proxy", append(check, "--label", "heddle.proxy=traefik", "-v", siteProxyConfig+":/etc/traefik/traefik.yml",
		"-v", dockerd.Traefik.Program+":/bin/traefik:ro", dockerd.Nginx, "traefik")...) // an image of that size is slow to import
}

func (env siteEnv) cutPower() {
	for _, h := range env.nodes() {
		powerOn, err := env.PowerOff(h)
		env.Must(err)
		env.powerOn[h.Name()] = powerOn
		delete(env.Engines, h)
	}
}

func (env siteEnv) boot(name string) *lab.Host {
	h, err := env.powerOn[name](context.Background())
	delete(env.powerOn, name)
	env.Must(err)
	env.configure(h)
	return h
}

func (env siteEnv) startUnits(h *lab.Host) {
	env.StartDaemons(h)
	env.Must(env.Engines[h].Start(env.T.Context()))
}

func (env siteEnv) closeEngines() {
	env.RunFinalChecks()
	for name := range env.powerOn { // an engine cleans up through its host
		env.boot(name)
	}
	for _, engine := range env.Engines {
		if err := engine.Close(); err != nil {
			env.T.Error(err)
		}
	}
}

// startAlone starts a host's daemons, and waits until its own replica answers every request to its
// published port. It returns the time from its first container's start to the first of those requests.
func (env siteEnv) startAlone(h *lab.Host) time.Duration {
	const streak = 30 // so many do not all miss a dead backend by chance
	env.startUnits(h)

	var serving time.Time
	env.Must(harness.Eventually(env.T.Context(), 2*harness.SlowTimeout, func(context.Context) error {
		serving = time.Now()
		for range streak {
			if err := env.request(h, h); err != nil {
				return err
			}
		}
		return nil
	}))

	starts := strings.Fields(env.Docker(h, "inspect", "--format", "{{.State.StartedAt}}", "web", "proxy"))
	started, err := time.Parse(time.RFC3339Nano, slices.Min(starts))
	env.Must(err)
	return serving.Sub(started)
}

// request returns an error unless one host's published port leads to another one's replica.
func (env siteEnv) request(entry, replica *lab.Host) error {
	got, err := env.HTTPGet(env.client, "", entry.Addr().String())
	if err == nil && got != replica.Name() {
		return fmt.Errorf("%s responded with %q, want the replica on %s", entry.Name(), got, replica.Name())
	}
	return err
}

func (env siteEnv) awaitBothReplicas() {
	for _, entry := range env.nodes() {
		env.AwaitShell(entry, "test $(docker ps -q --filter health=healthy | wc -l) = 2")
		for _, replica := range env.nodes() {
			env.Must(harness.Eventually(env.T.Context(), 2*harness.SlowTimeout, func(context.Context) error {
				return env.request(entry, replica)
			}))
		}
	}
}
