//go:build linux

package guides

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// An application that serves on a release loses no request in a rolling upgrade, and serves again
// after a restart of its containers.
//
//heddle:tier release
func TestApplicationSurvivesUpgrade(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	t.Run("flawed checks and options", upgradeFlawedApplication)
	t.Run("tutorial", upgradeTutorial)
}

// flawedApplication works, although Docker's health checks say otherwise. The interval of an hour
// stands for Docker's default: the service must not wait for the first check.
const flawedApplication = `
x-web: &web {image: "nginx:alpine", stop_grace_period: 1s}
services:
  no-curl:
    <<: *web
    labels: {heddle.service: no-curl}
    healthcheck: {test: "curl -f http://localhost/", interval: 1s, retries: 1}
  own-service:
    <<: *web
    labels: {heddle.service: own-service}
    healthcheck: {test: "wget -qO /dev/null http://own-service/", interval: 1s}
  rare-check:
    <<: *web
    labels: {heddle.service: rare-check}
    healthcheck: {test: "true", interval: 1h}
  foreign-option:
    <<: *web
    labels: {heddle.service: foreign-option}
    networks: {default: {driver_opts: {foo: bar}}}
networks:
  default: {external: true, name: shop}
`

func upgradeFlawedApplication(t *testing.T) {
	old := filepath.Dir(harness.BuildCommit(t, released.Level10))
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: old}})
	env := hosts.StartEngines(hosts.Workers())
	manager, worker, client := env.Host(1), env.Host(2), env.Host(3)
	env.ImportNginx(worker)
	env.Heddle(manager, "network", "create", "shop")
	env.Heddle(manager, "attach", "client", "--network", "shop")

	var paths []harness.HTTPPath
	for i, service := range []string{"no-curl", "own-service", "rare-check", "foreign-option"} {
		port := 8080 + i
		env.Heddle(manager, "service", "create", service, "--network", "shop", "--port", "80", "-p", fmt.Sprint(port, ":80"))
		paths = append(paths,
			harness.HTTPPath{Host: manager, Workload: "client", URL: "http://" + env.InspectService(manager, "shop/"+service).VIPs[0].String()},
			harness.HTTPPath{Host: client, URL: fmt.Sprintf("http://%s:%d", manager.Addr(), port)},
			harness.HTTPPath{Host: client, URL: fmt.Sprintf("http://%s:%d", worker.Addr(), port)})
	}

	env.AwaitDockerNetworks(worker, "shop")
	env.Sh(worker, "mkdir -p /etc/shop")
	env.WriteFile(worker, "/etc/shop/compose.yaml", flawedApplication)
	env.Sh(worker, inShop+"docker compose up -d")
	env.AwaitShell(worker, "docker ps --filter health=unhealthy | grep no-curl")

	upgradeUnderLoad(env.Env, paths, worker, manager)

	for _, restart := range []string{"restart", "up -d --force-recreate"} {
		env.Sh(worker, inShop+"docker compose "+restart)
		awaitServing(env.Env, paths)
		env.AwaitShell(worker, "docker ps --filter health=healthy | grep own-service")
	}
}

func upgradeTutorial(t *testing.T) {
	old := filepath.Dir(harness.BuildCommit(t, released.Level11))
	page, err := exec.CommandContext(t.Context(), "git", "show", released.Level11+":"+tutorialPage).Output()
	setUp, _, ok := strings.Cut(string(page), "\n## Deploy")
	if !ok {
		t.Fatalf("the release's tutorial lacks the section on deploying: %v", err)
	}
	env := replayReleasedTutorial(t, setUp, old)
	nodes, client := env.Hosts()[:3], env.Host(4)

	var paths []harness.HTTPPath
	for _, h := range nodes {
		paths = append(paths, harness.HTTPPath{Host: client, URL: fmt.Sprintf("http://%s:8080/", h.Addr())})
	}
	upgradeUnderLoad(env.Env, paths, nodes...)
	env.Sh(nodes[2], inShop+"heddle apply --dry-run cluster.toml")

	load := env.StartLoad(20, append(paths, harness.HTTPPath{Host: client, URL: "http://192.168.77.240:8080/"})...)
	for _, h := range nodes {
		env.Sh(h, inShop+"docker compose restart && docker compose up -d --wait")
	}
	awaitShopReplicas(env.Env, load, nodes)
	load.Stop("ok")
}

// replayReleasedTutorial follows a release's tutorial, whose files are on each host, with its binary in bin.
func replayReleasedTutorial(t *testing.T, page, bin string) harness.DockerEnv {
	harness.NeedDocker(t)
	postgres := harness.NeedPostgres(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 3, Spare: 1, Lab: lab.Config{Bin: bin}})
	env := hosts.StartEnginesWith(hosts.Hosts()[:3], func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	for h, engine := range env.Engines {
		env.ImportNginx(h)
		env.Must(engine.ImportPostgres(t.Context(), postgres))
		saveGuideFiles(env.Env, h, page)
	}

	got := guide.Replay(page, func(host, line string) string {
		if host == "client" {
			return hosts.Transcript("n4", line)
		}
		if strings.HasPrefix(line, "docker compose ") {
			env.AwaitDockerNetworks(env.HostNamed(host), "shop") // as a reader's typing would
		}
		return hosts.Transcript(host, inShop+line)
	})
	if got != page {
		t.Fatal(guide.Diff(page, got))
	}
	return env
}

// upgradeUnderLoad upgrades hosts in turn, and fails the test if a request fails meanwhile.
func upgradeUnderLoad(env harness.Env, paths []harness.HTTPPath, hosts ...*lab.Host) {
	env.T.Helper()
	awaitServing(env, paths)

	load := env.StartLoad(10, paths...)
	for _, h := range hosts {
		env.Must(h.StopDaemon())
		env.InstallThisBuild(h)
		env.Must(h.StartDaemon())
		awaitServing(env, paths)
	}
	load.Stop("ok")
}

// awaitServing waits until each path has served 30 new requests in a row.
func awaitServing(env harness.Env, paths []harness.HTTPPath) {
	env.T.Helper()
	const streak = 30
	load := env.StartLoad(10, paths...)
	load.Await("all requests succeed", func(results []string) bool {
		latest := results[max(0, len(results)-streak):]
		return strings.Count(strings.Join(latest, "\n"), " ok ") == streak
	})
	load.Stop("ok", "refused", "failed")
}
