//go:build linux

package services

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// recordingHook appends its arguments to a file, unless the provider refuses.
const recordingHook = `#!/bin/sh
echo "asking the provider"
if [ -e /run/refuse ]; then echo "401 token expired" >&2; exit 3; fi
echo "$*" >>/run/announced
`

// hookEnv is a cluster whose nodes have their names as the values of the hook dns.
type hookEnv struct{ harness.Env }

func (env hookEnv) install(h *lab.Host, script string) {
	env.Sh(h, "mkdir -m 755 /etc/heddle/hooks")
	env.WriteFile(h, "/etc/heddle/hooks/dns", script)
	env.T.Cleanup(func() { env.Must(os.RemoveAll(h.Path("/etc/heddle/hooks"))) }) // it would count as a leftover
}

func (env hookEnv) label(h *lab.Host, value string) {
	env.Heddle(env.Host(1), "node", "update", h.Name(), "--label-add", "heddle.hook.dns="+value)
}

func (env hookEnv) awaitAnnounced(leader *lab.Host, values string) {
	env.T.Helper()
	env.AwaitShell(leader, fmt.Sprintf(`test "$(tail -n 1 /run/announced)" = %q`, values))
}

func (env hookEnv) awaitStatus(h *lab.Host, words ...string) {
	env.T.Helper()
	env.AwaitPrints(h, "heddle status | tr -s ' \n' ' '", words...)
}

func (env hookEnv) leader(ask *lab.Host) *lab.Host {
	h, err := env.Leader(env.T.Context(), ask)
	env.Must(err)
	return h
}

func TestHookAnnouncesServingNodes(t *testing.T) {
	harness.Parallel(t)
	env := hookEnv{harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 1})}
	leader, worker := env.leader(env.Host(1)), env.Host(4)
	followers := slices.DeleteFunc(slices.Clone(env.Managers()), func(h *lab.Host) bool { return h == leader })
	late := followers[1]

	env.install(leader, recordingHook)
	env.install(followers[0], recordingHook)
	env.HeddleFails(leader, 1, []string{"does not exist"}, "hook", "run", "other")
	env.HeddleFails(worker, 1, []string{"run this command on a manager"}, "hook", "run", "dns")
	for _, h := range env.Managers() {
		env.label(h, h.Name())
	}
	env.label(worker, "--force")

	env.awaitStatus(leader, "hook-missing", "manager "+late.Name()+" cannot run hook dns", `invalid label "heddle.hook.dns=--force"`)
	env.awaitStatus(late, "/etc/heddle/hooks does not exist")
	env.install(late, recordingHook)
	env.Sh(late, "chmod 777 /etc/heddle/hooks/dns")
	env.awaitStatus(late, "/etc/heddle/hooks/dns is writable by other users")
	env.Sh(late, "chmod 755 /etc/heddle/hooks/dns")

	env.awaitAnnounced(leader, "n1 n2 n3")
	env.AwaitPrints(worker, "heddle node ls | grep -c 'dns .* ago'", "3")
	env.label(worker, "n4")
	env.awaitAnnounced(leader, "n1 n2 n3 n4")
	env.awaitStatus(leader, "verdict ok")

	env.Sh(late, "test ! -e /run/announced")
	const want = "+ /etc/heddle/hooks/dns n1 n2 n3 n4\nasking the provider\nhook dns succeeded"
	if got := env.Heddle(late, "hook", "run", "dns"); got != want {
		t.Errorf("hook run on a follower printed %q, want %q", got, want)
	}

	const drain = "heddle node drain --grace 0s --timeout 4s"
	env.Sh(leader, "touch /run/refuse")
	env.HeddleFails(leader, 1, []string{"exit status 3: 401 token expired"}, "hook", "run", "dns")
	env.awaitStatus(leader, "hook-failing", "401 token expired")
	env.AwaitPrints(worker, drain, "timed out after 4s waiting for hook dns to withdraw n4 (it fails")
	env.Sh(leader, "rm /run/refuse")
	env.awaitAnnounced(leader, "n1 n2 n3")
	env.AwaitPrints(worker, drain, "timed out after 4s waiting for DNS caches to expire")
	env.Heddle(worker, "node", "activate")
	env.Sh(leader, `test "$(tail -n 1 /run/announced)" = "n1 n2 n3 n4"`)
	env.awaitStatus(leader, "verdict ok")

	env.Must(env.Cut(leader))
	cut := time.Now()
	env.AwaitShell(followers[0], "heddle node ls | grep Leader | grep -v "+leader.Name())
	env.awaitAnnounced(env.leader(followers[0]), strings.Replace("n1 n2 n3 n4", leader.Name()+" ", "", 1))
	t.Log(harness.FormatElapsed(cut, "the withdrawal of the former leader"))
	env.Sh(leader, `test "$(tail -n 1 /run/announced)" = "n1 n2 n3 n4"`) // it has not announced only itself
	env.Must(env.Lab.Join(leader))
	env.AwaitRecovered(leader)
}

//heddle:tier release
func TestDrainOutlastsDNSCaches(t *testing.T) {
	harness.Parallel(t)
	env := hookEnv{harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})}
	manager, worker := env.Host(1), env.Host(2)
	env.install(manager, recordingHook+`[ $# = 2 ] || sleep 35`)
	env.label(manager, "n1")
	env.label(worker, "n2")
	env.awaitAnnounced(manager, "n1 n2")

	// The slow hook and the caches together outlast the default timeout.
	began := time.Now()
	env.Must(worker.Run(t.Context(), worker.Program("heddle"), "node", "drain", "--grace", "0s"))
	if took := time.Since(began); took < 125*time.Second {
		t.Errorf("the drain took %v, want at least the hook's 35 s and 90 s for caches", took)
	}
	env.Heddle(worker, "node", "activate")
}
