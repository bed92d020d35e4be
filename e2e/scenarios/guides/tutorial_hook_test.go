//go:build linux

package guides

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// The tutorial promises these times for a dead host's record.
const (
	withdrawnWithin = 30 * time.Second
	restoredWithin  = 90 * time.Second
)

// separateHosts leaves the hosts no shared segment. They reach each other only through a router.
func (env httpsEnv) separateHosts() {
	router, err := env.Route(false)
	env.Must(err)
	env.T.Cleanup(router.Close)
	env.Must(env.Partition(env.nodes, env.nodes))
}

// replayHook moves the site's name to a real name server, and replays the page's section on the hook.
func (env tutorialEnv) replayHook(section string) (replayed string, _ nameServer) {
	server := startNameServer(env.Env, env.client, env.Host(1)) // the hook must add the others
	env.Must(env.SetName("ns1.example.com", env.client.Addr()))
	env.WriteFile(env.client, "/etc/resolv.conf", fmt.Sprintln("nameserver", env.client.Addr()))

	env.Must(os.CopyFS(env.client.Path("/etc/shop/hooks"), os.DirFS(exampleHooks)))
	settings := harness.CodeBlocks(env.T, "tutorial.md", "sh")[0]
	env.WriteFile(env.client, "/etc/shop/nsupdate.conf", strings.Replace(settings, "SECRET", hookSecret, 1))
	replayed = guide.Replay(section, func(host, line string) string { return env.run(host, strings.ReplaceAll(line, "../../hooks", "hooks")) })

	if err := server.checkRecords(env.nodes); err != nil {
		env.T.Fatal(err)
	}
	return replayed, server
}

// checkRecords returns an error unless the site's name has exactly the addresses of hosts.
func (s nameServer) checkRecords(hosts []*lab.Host) error {
	if got, want := s.query(httpsName+" A"), joinAddrs(hosts, " "); got != want {
		return fmt.Errorf("the name has the addresses %q, want %q", got, want)
	}
	return nil
}

// awaitRecords waits for checkRecords, at most until limit has passed since start.
func (s nameServer) awaitRecords(hosts []*lab.Host, what string, start time.Time, limit time.Duration) {
	s.env.T.Helper()
	s.env.Must(harness.Eventually(s.env.T.Context(), limit-time.Since(start), func(context.Context) error { return s.checkRecords(hosts) }))
	s.env.T.Log(harness.FormatElapsed(start, what))
}

func joinAddrs(hosts []*lab.Host, separator string) string {
	var addrs []string
	for _, h := range hosts {
		addrs = append(addrs, h.Addr().String())
	}
	return strings.Join(addrs, separator)
}

// loseLeader cuts the link and then the power of the leader's host, and boots it once its record is gone.
func (env tutorialEnv) loseLeader(server nameServer) {
	ctx := env.T.Context()
	leader, err := env.Leader(ctx, env.Host(1))
	env.Must(err)
	others := slices.DeleteFunc(slices.Clone(env.nodes), func(h *lab.Host) bool { return h == leader })
	load := env.startVisitors(30, false, "-connect-timeout=5s", "-addresses="+joinAddrs(others, ","))

	lost := time.Now()
	env.Must(errors.Join(env.Cut(leader), leader.KillDaemon(), env.Engines[leader].Halt(ctx)))
	server.awaitRecords(others, "the record of "+leader.Name()+" was gone", lost, withdrawnWithin)
	byName := env.startVisitors(5, false, "-connect-timeout=5s")

	env.SimulateReboot(leader)
	env.Sh(leader, "cat /proc/sys/kernel/random/uuid >/run/boot") // the page's reboots have used the harness's boot ID
	returned := time.Now()
	env.Must(errors.Join(env.Lab.Join(leader), leader.StartDaemon(), env.Engines[leader].Start(ctx)))
	env.checkConnected(load, others, lost)
	server.awaitRecords(env.nodes, "it was back", returned, restoredWithin)
	awaitShopReplicas(env.Env, byName, env.nodes)
	byName.Stop("ok")
	env.checkSite(2, leader)
}

// checkConnected ends a load, and checks that each request has connected to a proxy, and each proxy to a web server.
// A request that the dead host's web server had already accepted may fail.
func (env tutorialEnv) checkConnected(load harness.HTTPLoad, proxies []*lab.Host, since time.Time) {
	env.T.Helper()
	load.Stop("ok", "failed")
	for _, result := range load.Clients[0].Lines() {
		switch {
		case strings.Contains(result, " ok "):
		case strings.HasSuffix(result, "502 Bad Gateway"), strings.Contains(result, "while awaiting headers"):
			env.T.Log(result)
		default:
			env.T.Errorf("a request failed to connect: %s", result)
		}
	}

	for _, h := range proxies {
		log := env.Stdout(h, fmt.Sprintf("docker logs --since %d %s 2>&1", since.Unix(), shopContainers(env.Env, h, "proxy")))
		for line := range strings.Lines(log) {
			if strings.Contains(line, "http.log.error") && strings.Contains(line, "dial tcp") {
				env.T.Errorf("the proxy on %s failed to connect: %.200s", h.Name(), line)
			}
		}
	}
}
