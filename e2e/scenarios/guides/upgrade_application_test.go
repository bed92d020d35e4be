//go:build linux

package guides

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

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

// An application that serves on the latest release loses no request in a rolling upgrade, and serves again
// after a restart of its containers.
//
//heddle:tier release
func TestApplicationSurvivesUpgrade(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	old := filepath.Dir(harness.Release(t))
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
