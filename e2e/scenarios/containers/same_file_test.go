//go:build linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

const twoCreatedNetworks = `
services:
  mq: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: sleep 1000, networks: [front, back]}
networks:
  front: {driver: heddle, ipam: {driver: heddle}}
  back: {driver: heddle, ipam: {driver: heddle}}
`

func TestSameFileAtOnce(t *testing.T) {
	env := startSameFileAtOnce(t, 3)
	a, b := env.Host(1), env.Host(2)

	for _, h := range env.Hosts() {
		ip := env.ContainerAddr(h, "p-mq-1", "p_back")
		env.AwaitShell(a, fmt.Sprintf(`name=$(docker exec p-mq-1 nslookup %s | sed -n 's/.*name = //p') &&
			test "$(docker exec p-mq-1 nslookup -type=a $name | sed -n 's/^Address: //p')" = %[1]s`, ip))
	}

	// Even a standby's first lookup must lead to the primary.
	primary := env.RunContainer(a, "primary", "p_back", "--network-alias", "db")
	env.AwaitShell(b, `heddle resolve db --network p_back && ! heddle endpoint ls --stale --format '{{.Health}}' | grep starting`)
	const standby = `docker run --rm --network p_back --network-alias db --label heddle.lifecycle=strict --health-cmd false \
		busybox sh -c 'for i in $(seq 20); do nslookup -type=a db.; done' | sed -n 's/^Address: //p' | sort -u`
	if got := env.Stdout(b, standby); got != primary.String() {
		t.Errorf("the standby resolves its alias to %q, want %s", got, primary)
	}
}

//heddle:tier release
func TestSameFileAtOnceManyTimes(t *testing.T) { startSameFileAtOnce(t, 50) }

// startSameFileAtOnce has two hosts create one project's networks at the same time, and leaves it running.
func startSameFileAtOnce(t *testing.T, rounds int) harness.DockerEnv {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := base.StartEngines(base.Hosts())
	a, b := env.Host(1), env.Host(2)

	for round := range rounds {
		if round > 0 {
			env.Compose(b, "p", "down")
			awaitNetworkUsers(env, "p_front", a)
			awaitNetworkUsers(env, "p_back", a)
			env.Compose(a, "p", "down")
			env.AwaitDockerNetworks(a)
			env.AwaitDockerNetworks(b)
		}

		var both errgroup.Group
		for _, h := range env.Hosts() {
			env.WriteFile(h, "/run/p.yml", twoCreatedNetworks)
			both.Go(func() error { return h.Run(t.Context(), strings.Fields("docker compose -p p -f /run/p.yml up -d")...) })
		}
		if err := both.Wait(); err != nil {
			t.Fatalf("round %d: %v", round+1, err)
		}

		env.AwaitLines(a, []string{"p_back", "p_front"}, "network", "ls", "--format", "{{.Name}}")
		env.AwaitShell(a, fmt.Sprintf("docker exec p-mq-1 sh -c 'ping -c 1 -W 1 %s && ping -c 1 -W 1 %s'",
			env.ContainerAddr(b, "p-mq-1", "p_front"), env.ContainerAddr(b, "p-mq-1", "p_back")))
	}
	return env
}
