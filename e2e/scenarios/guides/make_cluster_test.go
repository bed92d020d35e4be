//go:build linux

package guides

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/released"
)

const (
	makeFailed = 2 // make's exit code
	noChange   = "No host was changed"
	daemonPID  = "systemctl show -P MainPID heddle"
)

// Two commands lead from hosts as providers deliver them to HTTPS. A refused or repeated `make cluster`
// changes nothing.
func TestTutorialOnFreshHosts(t *testing.T) {
	harness.Parallel(t)
	followTutorialOnFreshHosts(startFreshHosts(t), nil)
}

// The release workflow publishes a package, which one of those hosts installs. `make cluster` builds the
// same programs for the others.
//
//heddle:tier release
func TestTutorialWithRelease(t *testing.T) {
	harness.Parallel(t)
	env := startFreshHosts(t)
	release := env.rehearseRelease()
	followTutorialOnFreshHosts(env, &release)
}

func followTutorialOnFreshHosts(env freshEnv, release *rehearsedRelease) {
	t := env.T
	env.provideInternet()
	env.harden()

	env.onServer(env.servers[2], "hostname "+strings.Repeat("n", 64))
	refused := env.inCheckout(`make cluster HOSTS="n1 n2 n3 root@n1 guest@n2"`, makeFailed, noChange,
		"n3: invalid host name", "root@n1: the SSH connection failed", "guest@n2: sudo needs a password", "ufw has no rule")
	env.onServer(env.servers[2], "hostname n3")
	env.onEachServer("test ! -e /usr/bin/heddle")
	for _, h := range env.servers {
		env.applyPrintedRules(h, refused)
	}

	env.resetSSHLimit()
	page := env.tutorialUpToHTTPS()
	if release != nil {
		env.installRelease(env.servers[1], *release)
	}
	run := func(_, line string) string {
		out := env.inCheckout(line, 0)
		if strings.Contains(out, "may be unreachable") {
			t.Error("a port is in doubt after the printed rules")
		}
		return out
	}
	if got := guide.Replay(page, run); got != page {
		t.Fatal(guide.Diff(page, got))
	}
	if tokens := env.onServer(env.servers[0], "heddle token ls -q; heddle token create worker >/dev/null"); tokens != "" {
		t.Errorf("the run left the tokens %q", tokens)
	}

	env.resetSSHLimit()
	const state = daemonPID + "; heddle token ls -q; heddle node ls --format '{{.ID}} {{.Role}}'"
	if release != nil {
		env.checkRunsRelease(*release)
	}
	before := env.onEachServer(state)
	again := env.inCheckout(`make cluster HOSTS="admin@n3 n2:22 n1"`, 0, env.checkout+"/bin/heddle")
	if after := env.onEachServer(state); !slices.Equal(before, after) {
		t.Errorf("a second run changed %q to %q", before, after)
	}
	if strings.Contains(again, "host-firewall") {
		t.Error("the printed rules do not satisfy `heddle doctor`")
	}
	lines := strings.Split(strings.TrimSpace(again), "\n")
	env.inCheckout(lines[len(lines)-1], 0, "Leader")
}

// Through sudo, `make cluster` continues after a firewall has stopped it, and then upgrades the latest
// release under requests.
//
//heddle:tier release
func TestMakeClusterResumesAndUpgrades(t *testing.T) {
	harness.Parallel(t)
	env := startFreshHosts(t)
	env.provideInternet()
	n1, n3 := env.servers[0], env.servers[2]
	const command = `make cluster ADVERTISE=eth0 HOSTS="admin@n1 admin@n2 admin@n3"`

	env.onServer(n3, "systemctl stop docker; iptables -P FORWARD ACCEPT; systemctl start firewalld docker") // in the order of a boot
	refused := env.inCheckout(command, makeFailed, "admin@n3: unreachable", noChange)
	env.applyPrintedRules(n3, refused)

	env.inCheckout(`make cluster HOSTS="admin@n1 admin@n2" && make cluster HOSTS=admin@n3`, 0)
	env.inCheckout(command, makeFailed, "but admin@n3 is in", noChange)
	env.onServer(n3, "heddle leave --force")
	env.onServer(n1, "systemctl stop heddle")
	env.inCheckout(command, makeFailed, "admin@n1: the daemon does not respond", noChange)
	env.onServer(n1, "systemctl start heddle")
	env.inCheckout(command, 0, "joined the cluster as a worker", "heddle node promote")
	env.onServer(n1, "heddle node promote n2 n3")
	env.onServer(n3, `journalctl -t sudo | grep -q 'heddle join'; ! journalctl | grep HDL1-`)

	env.recreateWithRelease()

	env.onServer(n1, "heddle update --autolock")
	env.inCheckout(command+" UPGRADE=1", makeFailed, "uses autolock", noChange)
	env.onServer(n1, "heddle update --autolock=false")

	load := env.startVisitors(10, false)
	env.inCheckout(command+" UPGRADE=1", 0, "saved a backup", "n1: installing", "n2: installing", "n3: installing")
	load.Stop("ok")
	env.onServer(n1, "heddle backup --verify /var/lib/heddle-upgrade/*")
	env.onEachServer(`test "$(heddle status --format '{{.Version}}')" = "$(heddle version --format '{{.Version}}')"`)
}

// recreateWithRelease replaces the cluster with one of the latest release, and deploys that release's example.
func (env freshEnv) recreateWithRelease() {
	env.T.Helper()
	env.Must(os.Symlink(harness.Release(env.T), env.checkout+"/bin/old"))
	env.onEachServer("heddle leave --force")
	env.inCheckout(`for h in n1 n2 n3; do ssh $h 'install /dev/stdin /usr/libexec/heddle/heddle && systemctl restart heddle' <bin/old || exit; done`, 0)
	env.onServer(env.servers[0], "heddle init --advertise-addr eth0")
	for i, h := range env.servers[1:] {
		token := env.onServer(env.servers[0], "heddle token create manager -q")
		env.onServer(h, `heddle join "$1" --advertise-addr "$2" --token "$3"`, env.nodes[0].Addr().String(), env.nodes[i+1].Addr().String(), token)
	}

	const shop = "bin/deploy/examples/shop/"
	env.Must(runLocally(`cd "$1"; git archive "$2" deploy/examples/shop | tar -x -C bin; `+dropCapabilities+shop+"compose.yaml", env.checkout, released.Commit))
	env.inCheckout("bin/heddle rollout -f "+shop+"compose.yaml && bin/heddle -H ssh://n1 apply "+shop+"cluster.toml", 0)
}
