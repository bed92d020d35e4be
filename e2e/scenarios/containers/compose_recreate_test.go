//go:build linux

package containers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// projectWithSettings takes the value of a network label. Compose recreates the network if it changes.
const projectWithSettings = `
x-busybox: &busybox {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: sleep 1000, restart: always}
services:
  web:
    <<: *busybox
    networks: {default: {aliases: [www], driver_opts: {heddle.tags: web, rate-out: 10mbit}}}
  db:
    <<: *busybox
    networks: {default: {driver_opts: {heddle.tags: db}}}
  plain:
    <<: *busybox
    networks: {default: {ipv4_address: 10.99.0.9, mac_address: "02:00:00:00:00:09", gw_priority: 5}}
networks:
  default:
    driver: heddle
    ipam: {driver: heddle, config: [{subnet: 10.99.0.0/24}]}
    labels: {revision: "%d"}
`

// awaitSettings waits until the project's endpoints on a host are as given, one line each: the name,
// tags, aliases and restored settings.
func awaitSettings(env harness.DockerEnv, h *lab.Host, when string, want ...string) {
	env.T.Helper()
	const format = `{{.Name}} {{.Tags}} {{.Aliases}} {{index .Labels "docker.restored"}};`
	env.WaitFor(4*harness.SlowTimeout, "the endpoints have their settings "+when, func(ctx context.Context) error {
		output, err := env.Do(ctx, h, "endpoint", "ls", "--local", "--format", format)
		for _, line := range want {
			if err == nil && !strings.Contains(output, line) {
				err = fmt.Errorf("got\n%s\nwant a line with %q", output, line)
			}
		}
		return err
	})
}

// Compose connects the existing containers to a recreated network without their settings.
//
//heddle:tier ci engines
func TestComposeRecreatesNetwork(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	h := env.Host(2)
	up := func(revision int) {
		env.WriteFile(h, "/run/shop.yml", fmt.Sprintf(projectWithSettings, revision))
		env.Compose(h, "shop", "up", "-d")
	}
	awaitRestored := func(when string) {
		t.Helper()
		awaitSettings(env, h, when, "shop-web-1 [web] [", " www] heddle.tags rate-out aliases;", "shop-db-1 [db] [", "shop-plain-1 [] [")
		awaitResolves(env, h, "shop-db-1", "www", env.ContainerAddr(h, "shop-web-1", "shop_default"))
	}

	up(1)
	awaitSettings(env, h, "at first", "shop-web-1 [web] [", " www] ;")
	up(2)
	awaitRestored("in the new network")
	if listed := env.Heddle(h, "endpoint", "ls", "--local", "--filter", "label=docker.restored"); !strings.Contains(listed, "shop-web-1") {
		t.Errorf("the filter for restored settings lists %q", listed)
	}
	env.WaitFor(harness.SlowTimeout, "the other settings are reported as lost", func(ctx context.Context) error {
		const want = "shop-plain-1 lost settings that heddle cannot restore (MAC address, address 10.99.0.9, gateway priority)"
		output, err := env.Do(ctx, h, "status")
		if !strings.Contains(output, want) {
			return fmt.Errorf("got status %q, %v; want %q", output, err, want)
		}
		return nil
	})
	env.Must(errors.Join(h.KillDaemon(), h.StartDaemon()))
	up(3)
	awaitRestored("in the third network")
	env.Compose(h, "shop", "restart")
	awaitRestored("after a restart")
	env.CyclePower(h)
	env.WaitFor(4*harness.SlowTimeout, "the containers run again", func(ctx context.Context) error {
		output, err := env.Engines[h].Do(ctx, "ps", "--quiet", "--filter", "status=running")
		if err == nil && len(strings.Fields(output)) != 3 {
			err = fmt.Errorf("got containers %q, want 3", output)
		}
		return err
	})
	awaitRestored("after a reboot")

	env.Sh(h, "docker network disconnect shop_default shop-web-1 && docker network connect shop_default shop-web-1")
	env.Sh(h, "docker stop shop-db-1 && docker network disconnect shop_default shop-db-1")
	env.Sh(h, "docker network connect shop_default shop-db-1 && docker start shop-db-1")
	awaitSettings(env, h, "after a plain connect", "shop-web-1 [] [", " web] ;", "shop-db-1 [] [")
	env.Compose(h, "shop", "restart")
	awaitSettings(env, h, "after a plain connect and a restart", "shop-web-1 [] [", " web] ;", "shop-db-1 [] [")
}
