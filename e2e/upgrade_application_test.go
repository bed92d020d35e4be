//go:build linux

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// An application that serves on a release loses no request in a rolling upgrade, and serves again
// after a restart of its containers.
func TestApplicationSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	needRoot(t)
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
	old := filepath.Dir(buildCommit(t, released.Level10))
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: old}})
	env := hosts.startEngines(hosts.Workers())
	manager, worker, client := env.Host(1), env.Host(2), env.Host(3)
	env.importNginx(worker)
	env.heddle(manager, "network", "create", "shop")
	env.heddle(manager, "attach", "client", "--network", "shop")

	var paths []httpPath
	for i, service := range []string{"no-curl", "own-service", "rare-check", "foreign-option"} {
		port := 8080 + i
		env.heddle(manager, "service", "create", service, "--network", "shop", "--port", "80", "-p", fmt.Sprint(port, ":80"))
		paths = append(paths,
			httpPath{manager, "client", "http://" + env.inspectService(manager, "shop/"+service).VIPs[0].String()},
			httpPath{host: client, url: fmt.Sprintf("http://%s:%d", manager.Addr(), port)},
			httpPath{host: client, url: fmt.Sprintf("http://%s:%d", worker.Addr(), port)})
	}

	env.awaitDockerNetworks(worker, "shop")
	env.sh(worker, "mkdir -p /etc/shop")
	env.writeFile(worker, "/etc/shop/compose.yaml", flawedApplication)
	env.sh(worker, inShop+"docker compose up -d")
	env.awaitShell(worker, "docker ps --filter health=unhealthy | grep no-curl")

	env.upgradeUnderLoad(paths, worker, manager)

	for _, restart := range []string{"restart", "up -d --force-recreate"} {
		env.sh(worker, inShop+"docker compose "+restart)
		env.awaitServing(paths)
		env.awaitShell(worker, "docker ps --filter health=healthy | grep own-service")
	}
}

func upgradeTutorial(t *testing.T) {
	old := filepath.Dir(buildCommit(t, released.Commit))
	page, err := exec.CommandContext(t.Context(), "git", "show", released.Commit+":"+tutorialPage).Output()
	setUp, _, ok := strings.Cut(string(page), "\n## Deploy")
	if !ok {
		t.Fatalf("the release's tutorial lacks the section on deploying: %v", err)
	}
	env := replayReleasedTutorial(t, setUp, old)
	nodes, client := env.Hosts()[:3], env.Host(4)

	var paths []httpPath
	for _, h := range nodes {
		paths = append(paths, httpPath{host: client, url: fmt.Sprintf("http://%s:8080/", h.Addr())})
	}
	env.upgradeUnderLoad(paths, nodes...)
	env.sh(nodes[2], inShop+"heddle apply --dry-run cluster.toml")

	load := env.startLoad(20, append(paths, httpPath{host: client, url: "http://192.168.77.240:8080/"})...)
	for _, h := range nodes {
		env.sh(h, inShop+"docker compose restart && docker compose up -d --wait")
	}
	env.awaitShopReplicas(load, nodes)
	load.stop("ok")
}

// replayReleasedTutorial follows a release's tutorial, whose files are on each host, with its binary in bin.
func replayReleasedTutorial(t *testing.T, page, bin string) dockerEnv {
	needDocker(t)
	postgres := needPostgres(t)
	hosts := startHosts(t, cluster.Config{Managers: 3, Spare: 1, Lab: lab.Config{Bin: bin}})
	env := hosts.startEnginesWith(hosts.Hosts()[:3], func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	for h, engine := range env.engines {
		env.importNginx(h)
		env.must(engine.ImportPostgres(t.Context(), postgres))
		env.saveGuideFiles(h, page)
	}

	got := guide.Replay(page, func(host, line string) string {
		if host == "client" {
			return hosts.shell("n4", line)
		}
		if strings.HasPrefix(line, "docker compose ") {
			env.awaitDockerNetworks(env.hostNamed(host), "shop") // as a reader's typing would
		}
		return hosts.shell(host, inShop+line)
	})
	if got != page {
		t.Fatal(guide.Diff(page, got))
	}
	return env
}

// upgradeUnderLoad upgrades hosts in turn, and fails the test if a request fails meanwhile.
func (env testEnv) upgradeUnderLoad(paths []httpPath, hosts ...*lab.Host) {
	env.t.Helper()
	env.awaitServing(paths)

	load := env.startLoad(10, paths...)
	for _, h := range hosts {
		env.must(h.StopDaemon())
		env.installThisBuild(h)
		env.must(h.StartDaemon())
		env.awaitServing(paths)
	}
	load.stop("ok")
}

// awaitServing waits until each path has served 30 new requests in a row.
func (env testEnv) awaitServing(paths []httpPath) {
	env.t.Helper()
	const streak = 30
	load := env.startLoad(10, paths...)
	load.await("all requests succeed", func(results []string) bool {
		latest := results[max(0, len(results)-streak):]
		return strings.Count(strings.Join(latest, "\n"), " ok ") == streak
	})
	load.stop("ok", "refused", "failed")
}
