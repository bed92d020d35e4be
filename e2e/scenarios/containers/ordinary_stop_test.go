//go:build linux

package containers

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

var savedBody = regexp.MustCompile(`"(eyJ[^"]+)"`) // a JSON object in base64

// countTombstones returns how many of the records that a node has saved report a state of the connections.
func countTombstones(h *lab.Host, state string) (count int, err error) {
	journal, err := os.ReadFile(h.Path(harness.StateDir + "/peers.jsonl"))
	for _, match := range savedBody.FindAllSubmatch(journal, -1) {
		body, _ := base64.StdEncoding.DecodeString(string(match[1]))
		if bytes.Contains(body, fmt.Appendf(nil, `"connections":%q`, state)) {
			count++
		}
	}
	return count, err
}

// A server that stops with open connections reports them as closed, so a node with 20,000 others has nothing to
// list. With a lost FIN, it does not. The test logs what each costs that node.
//
//heddle:tier release
func TestOrdinaryStopListsNothingElsewhere(t *testing.T) {
	const crowds, perCrowd, stops = 4, 5000, 5
	harness.Parallel(t)
	env := startDockerCluster(t)
	servers, clients := env.Host(2), env.Host(1)
	env.ImportNginx(servers)
	env.CreateSharedNetwork("shop")
	env.Sh(clients, "heddle service create store --network shop --port 80")
	start := func(name string) string {
		newRolloutProject(env.Env, servers, name, crowdedShop).expect(0, "BACKEND="+name+" docker compose up -d")
		return fmt.Sprint(env.ContainerAddr(servers, name+"-web-1", "shop"), ":80")
	}
	connect := func(workload, to string, size int) func() map[string]int {
		inWorkload := func(args []string) []string { return harness.InNetns(workload, args) }
		env.AwaitHTTP(clients, workload, to[:len(to)-len(":80")])
		env.Sh(clients, "rm -f /run/crowd-"+to) // an earlier server may have had the address
		count := startCrowd(env.Env, clients, inWorkload, to, size)
		if got := slices.Collect(maps.Values(count())); !slices.Equal(got, []int{size}) {
			t.Fatalf("%v connections to %s, want %d", got, to, size)
		}
		return count
	}

	var staying []func() map[string]int
	for i := range crowds {
		env.Attach(clients, fmt.Sprint("client", i), "shop")
		staying = append(staying, connect(fmt.Sprint("client", i), start(fmt.Sprint("stays", i)), perCrowd))
	}

	for _, state := range []string{"closed", "lost"} {
		var costs []time.Duration
		for i := range stops {
			name := fmt.Sprint(state, i)
			server := start(name)
			connect("client0", server, 50)
			if state == "lost" {
				env.Sh(servers, "nsenter -n -t $(docker inspect -f '{{.State.Pid}}' "+name+"-web-1) "+
					"nft 'table inet loss { chain out { type filter hook output priority 0; tcp flags fin drop; }; }'")
			}

			before, err := clients.CPU()
			env.Must(err)
			env.Docker(servers, "stop", name+"-web-1")
			env.WaitFor(harness.SlowTimeout, "the tombstone of "+name, func(context.Context) error {
				if count, err := countTombstones(clients, state); err != nil || count != i+1 {
					return fmt.Errorf("%d records say %q, and the error is %v", count, state, err)
				}
				return nil
			})
			env.AwaitShell(clients, "! ip netns exec client0 ss -Htn state established dst "+server+" | grep -q .")
			after, err := clients.CPU()
			env.Must(err)
			costs = append(costs, after-before)
		}
		slices.Sort(costs)
		t.Logf("%s: each stop costs the other daemon %v", state, costs)
	}

	for i, count := range staying {
		if got := count()[fmt.Sprint("stays", i)]; got != perCrowd {
			t.Errorf("%d of %d connections to another container are left", got, perCrowd)
		}
	}
	env.Sh(servers, "docker rm -f $(docker ps -aq)")
}
