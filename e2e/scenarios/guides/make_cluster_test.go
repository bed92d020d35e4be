//go:build linux

package guides

import (
	"os"
	"slices"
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

// Three commands lead from hosts without heddle to HTTPS. A refused or repeated `make cluster` changes nothing.
func TestTutorialOnFreshHosts(t *testing.T) {
	harness.Parallel(t)
	env := startFreshHosts(t)
	release := env.rehearseRelease()
	env.provideInternet()

	env.inCheckout(`make cluster HOSTS="n1 admin@n2 guest@n3"`, makeFailed, "guest@n3: failed to run a command as root", noChange)
	env.onEachServer("test ! -e /usr/bin/heddle")

	page := env.tutorialUpToHTTPS()
	env.installRelease(env.servers[1], release) // `make cluster` installs the others
	if got := guide.Replay(page, func(_, line string) string { return env.inCheckout(line, 0) }); got != page {
		t.Fatal(guide.Diff(page, got))
	}

	const state = daemonPID + "; heddle token ls -q; heddle node ls --format '{{.ID}} {{.Role}}'"
	env.checkRunsRelease(release)
	before := env.onEachServer(state)
	env.inCheckout(`make cluster HOSTS="admin@n3 n2:22 n1"`, 0, env.checkout+"/bin/heddle", "socket-group")
	if after := env.onEachServer(state); !slices.Equal(before, after) {
		t.Errorf("a second run changed %q to %q", before, after)
	}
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
	refused := env.inCheckout(command, makeFailed, "Run as root on admin@n3", "admin@n3: failed to enter the cluster")
	env.onServer(n3, `echo "$1" | grep '^  firewall-cmd' | sh -e`, refused)

	env.onServer(n3, "heddle init")
	env.inCheckout(command, makeFailed, "but admin@n3 is in", noChange)
	env.onServer(n3, "heddle leave --force")
	env.onServer(n1, "systemctl stop heddle")
	env.inCheckout(command, makeFailed, "admin@n1: the daemon does not respond", noChange)
	env.onServer(n1, "systemctl start heddle")
	env.inCheckout(command, 0, "joined the cluster as a manager")
	env.onServer(n3, `journalctl -t sudo | grep -q 'heddle join'; ! journalctl | grep HDL1-`)

	env.Must(os.Symlink(harness.BuildCommit(t, released.Commit), env.checkout+"/bin/old"))
	env.inCheckout(`for h in n1 n2 n3; do ssh $h 'install /dev/stdin /usr/libexec/heddle/heddle && systemctl restart heddle' <bin/old || exit; done`, 0)
	env.inCheckout("bin/heddle -H ssh://n1 apply deploy/examples/shop/cluster.toml && bin/heddle rollout -f deploy/examples/shop/compose.yaml", 0)

	env.onServer(n1, "heddle update --autolock")
	env.inCheckout(command+" UPGRADE=1", makeFailed, "uses autolock", noChange)
	env.onServer(n1, "heddle update --autolock=false")

	env.setARecords(env.nodes...) // a floating IP keeps moving on a starved machine
	load := env.startVisitors(10, false)
	env.inCheckout(command+" UPGRADE=1", 0, "saved a backup", "n1: installing", "n2: installing", "n3: installing")
	load.Stop("ok")
	env.onServer(n1, "heddle backup --verify /var/lib/heddle-upgrade/*")
	env.onEachServer(`test "$(heddle status --format '{{.Version}}')" = "$(heddle version --format '{{.Version}}')"`)
}
