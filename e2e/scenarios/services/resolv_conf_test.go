//go:build linux

package services

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Processes keep their workload's resolv.conf when the host replaces its own.
func TestHostReplacesResolvConf(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.MarkModified(h)
	env.Heddle(h, "network", "create", "blue")
	env.Heddle(h, "attach", "web", "--network", "blue")

	// start runs a process under a command, and returns the prefix that enters its namespaces.
	start := func(name, command string) (enter string) {
		p, err := h.Start(lab.Command{Args: []string{
			"sh", "-c", fmt.Sprintf(`exec %s sh -c 'echo $$ > /run/%s.pid; exec sleep infinity'`, command, name),
		}})
		env.Must(err)
		t.Cleanup(func() { _ = p.Kill() })
		env.AwaitShell(h, "test -s /run/"+name+".pid")
		return "nsenter -m -n -t " + env.Stdout(h, "cat /run/"+name+".pid") + " "
	}
	const resolves = "getent hosts web.heddle.internal"
	run := start("run", "heddle run --network blue --")
	exec := start("exec", "ip netns exec web") // it mounts the file as systemd does
	// A mount for either of these would appear on the host.
	start("same", "nsenter --net=/run/netns/web")
	start("peer", "nsenter --net=/run/netns/web unshare -m --propagation unchanged")

	const (
		replace = "replace() { echo nameserver 127.0.0.53 > $1.new; mv $1.new $1; }; "
		stub    = "/run/systemd/resolve/stub-resolv.conf"
	)
	check := func(after string) {
		t.Helper()
		t.Log("after:", after)
		env.AwaitShell(h, run+resolves+"; "+exec+resolves)
		env.Sh(h, "! grep /etc/resolv.conf /proc/self/mountinfo && ! grep -s heddle /etc/resolv.conf")
	}
	for _, change := range []string{
		"replace /etc/resolv.conf",
		"rm /etc/resolv.conf; echo nameserver 127.0.0.53 > /etc/resolv.conf",
		"mkdir -p /run/systemd/resolve; replace " + stub + "; ln -sf .." + stub + " /etc/resolv.conf",
		"ln -sf /var" + stub + " /etc/resolv.conf",
	} {
		env.Sh(h, replace+change)
		check(change)
	}

	// These start while the host's file is a link. heddle run then needs no help from the daemon.
	run, exec = start("run2", "heddle run --network blue --"), start("exec2", "ip netns exec web")
	env.Must(h.PauseDaemon())
	env.Sh(h, replace+"replace "+stub+"; "+run+"grep heddle /etc/resolv.conf")
	env.Must(h.ContinueDaemon())
	check("a new target")

	exec = start("exec3", "ip netns exec web")
	env.Sh(h, replace+"rm -r /run/systemd/resolve; mkdir /run/systemd/resolve; replace "+stub)
	check("a new directory")

	env.Must(h.StopDaemon())
	env.Sh(h, replace+"replace /etc/resolv.conf")
	env.Must(h.StartDaemon())
	check("a change while the daemon was down")

	// systemd-resolved has restarted, and the rest of /etc follows the host.
	const socket = "/run/systemd/resolve/io.systemd.Resolve"
	env.Sh(h, "mkfifo "+socket+"; echo new > /etc/motd.new; mv /etc/motd.new /etc/motd")
	for _, enter := range []string{run, exec} {
		env.AwaitShell(h, enter+"test -c "+socket+"; "+enter+"grep new /etc/motd")
	}
	env.Sh(h, "test -p "+socket)

	env.Sh(h, exec+"umount /etc/resolv.conf")
	finding := env.AwaitFinding(h, "resolv.conf", "warning", "of web reads the host's resolv.conf")
	env.Sh(h, finding.Mend)
	env.Sh(h, exec+resolves)
	for _, f := range env.Doctor(h).Findings {
		if f.Name == "resolv.conf" {
			t.Errorf("doctor still reports %+v", f)
		}
	}
}
