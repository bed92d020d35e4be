//go:build linux

package containers

import (
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// firstLookups makes each kind of lookup of the alias db once, all at the same time.
const firstLookups = `cd /lookup/out
nslookup -type=a db. >a &
nslookup -type=aaaa db. >aaaa &
nslookup -type=a db.blue. >network &
nslookup -type=a db.blue.heddle.internal. >domain &
RES_OPTIONS=use-vc /lookup/glibc db. >tcp &
wait
touch ../done
exec sleep 1000
`

// With slowRoundTrip, a record takes longer to arrive than a container takes to make its first lookup.
const slowRoundTrip = 300 * time.Millisecond

const (
	memberOptions = " --name member --stop-signal KILL -v /run/lookup:/lookup "
	memberCommand = " busybox sh /lookup/first"
)

// distantHosts is a cluster behind a router, in whose network blue every host has a workload.
type distantHosts struct {
	harness.Env
	wan     *lab.Router
	members []*lab.Host // the hosts that run the workload "member"
}

func startDistantHosts(t *testing.T, count int) distantHosts {
	testenv.NeedTools(t, "gcc")
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: count - 1})
	lookup := filepath.Join(t.TempDir(), "glibc")
	if out, err := exec.Command("gcc", "-static", "-o", lookup, "../../testdata/lookup.c").CombinedOutput(); err != nil {
		t.Fatalf("gcc: %v\n%s", err, out)
	}

	env.Heddle(env.Host(1), "network", "create", "blue", "--ipv6")
	for _, h := range env.Hosts() {
		env.MarkModified(h)
		env.Attach(h, "idle", "blue")
		env.Sh(h, "mkdir -p /run/lookup/out && cp "+lookup+" /run/lookup")
		env.WriteFile(h, "/run/lookup/first", firstLookups)
	}
	wan, err := env.Route(false)
	env.Must(err)
	t.Cleanup(func() { wan.Close() })
	return distantHosts{Env: env, wan: wan, members: env.Hosts()}
}

func (env distantHosts) runAtOnce(line string) {
	env.T.Helper()
	var g errgroup.Group
	for _, h := range env.members {
		g.Go(func() error { return h.Run(env.T.Context(), "sh", "-c", line) })
	}
	env.Must(g.Wait())
}

// checkMembersMeet starts the workload "member" on its hosts at once, and checks that in each pair, at
// least one has found the other.
func (env distantHosts) checkMembersMeet(roundTrip time.Duration, start string) {
	env.T.Helper()
	hosts := env.members
	env.runAtOnce("rm -f /run/lookup/done /run/lookup/out/*")
	env.wan.SetRoundTrip(roundTrip)
	env.runAtOnce(start)
	for _, h := range hosts {
		env.AwaitShell(h, "test -e /run/lookup/done")
	}
	env.wan.SetRoundTrip(0)

	addrs := map[*lab.Host][]netip.Addr{}
	for _, h := range hosts {
		env.AwaitShell(h, "heddle endpoint inspect member")
		addrs[h] = harness.EndpointAddrs(env.Endpoint(h, "member"))
	}
	for _, kind := range []string{"a", "aaaa", "network", "domain", "tcp"} {
		answers := map[*lab.Host][]string{}
		for _, h := range hosts {
			answers[h] = strings.Fields(env.Stdout(h, "cat /run/lookup/out/"+kind))
		}
		finds := func(h, other *lab.Host) bool {
			return slices.ContainsFunc(addrs[other], func(ip netip.Addr) bool { return slices.Contains(answers[h], ip.String()) })
		}

		for i, a := range hosts {
			for _, b := range hosts[:i] {
				if !finds(a, b) && !finds(b, a) {
					env.T.Errorf("lookup %s: neither finds the other: %v got %v, and %v got %v", kind, addrs[a], answers[a], addrs[b], answers[b])
				}
			}
		}
	}
}

const memberProject = `services:
  db:
    image: busybox
    container_name: member
    command: sh /lookup/first
    stop_signal: KILL
    volumes: [/run/lookup:/lookup]
    networks: [default, blue]
networks:
  default: {enable_ipv6: true}
  blue: {external: true}
`

func checkDockerMembersMeet(t *testing.T, hosts int) {
	harness.NeedDocker(t)
	env := startDistantHosts(t, hosts)
	env.StartEngines(env.Hosts())
	for _, h := range env.Hosts() {
		env.AwaitShell(h, "docker network inspect blue")
		env.WriteFile(h, "/run/app.yml", memberProject)
	}

	const create = "docker create" + memberOptions + "--network blue --network-alias db "
	for _, c := range []struct{ name, create string }{
		{"alias", create + memberCommand},
		{"health check", create + "--health-cmd false" + memberCommand},
		{"Compose with a bridge", "docker compose -p app -f /run/app.yml create"},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := env
			env.Env = env.InSubtest(t)
			env.runAtOnce(c.create)
			env.checkMembersMeet(slowRoundTrip, "docker start member")
			env.runAtOnce("docker rm -f member")
		})
	}
	env.runAtOnce("docker network rm -f app_default")
}

// Of two containers that start at once and look up their shared alias once, at least one finds the other.
//
//heddle:tier ci engines
func TestSimultaneousMembersMeet(t *testing.T) {
	harness.Parallel(t)
	checkDockerMembersMeet(t, 2)
}

//heddle:tier release
func TestSimultaneousMembersMeetOnThreeHosts(t *testing.T) {
	harness.Parallel(t)
	checkDockerMembersMeet(t, 3)
}

// With its socket, Podman reports a container's health after the start, which changes its rank.
//
//heddle:tier release
func TestSimultaneousPodmanMembersMeet(t *testing.T) {
	harness.Parallel(t)
	env := startDistantHosts(t, 3)
	env.members = env.Workers() // on the manager, Podman would start one round trip sooner
	for _, h := range env.members {
		env.PrepareForRuntimes(h)
		env.UsePodman(h, "netavark")
		env.Sh(h, "mkdir -p /run/podman && heddle podman install && podman network create -d heddle blue")
		podmanBackground(env.Env, h, "podman", "system", "service", "-t", "0", "unix:///run/podman/podman.sock")
		env.Sh(h, "podman run -d --name paused --network blue busybox sleep 1000 && podman pause paused")
		env.AwaitPrints(h, "heddle endpoint inspect paused", "is paused") // the daemon follows Podman
		env.Sh(h, "podman unpause paused && mkfifo /run/lookup/reported && sed -i '1i read </lookup/reported' /run/lookup/first")
		env.Sh(h, "podman create"+memberOptions+"--network blue --network-alias db"+memberCommand)
	}

	// Each container looks the alias up once its own host has the report, which the other still lacks.
	env.checkMembersMeet(2*slowRoundTrip, `podman start member &&
		while heddle endpoint ls --local --format json | grep -q 'not known yet'; do :; done && echo >/run/lookup/reported`)
}

// The attach itself waits for the peers, so a workload that starts afterward needs no hold.
//
//heddle:tier release
func TestSimultaneouslyAttachedMembersMeet(t *testing.T) {
	harness.Parallel(t)
	env := startDistantHosts(t, 2)
	env.runAtOnce(`sed -i 's,/lookup/,/run&,; s,^nslookup,busybox &,; /sleep/d' /run/lookup/first`)
	env.checkMembersMeet(slowRoundTrip, "heddle attach member --network blue --alias db && ip netns exec member sh /run/lookup/first")
}
