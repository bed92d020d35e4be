//go:build linux

package vm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/e2e/vm"
	"github.com/heddle-net/heddle/overlay"
)

// Paths of the installation files in the hosts.
const (
	newRelease    = "/opt/new"  // release files built from this tree
	oldRelease    = "/opt/old"  // the packages with the latest release's binary
	sourceInstall = "/opt/made" // the files that `make install` installs
)

func addReleases(root string) error {
	dir, err := os.MkdirTemp("", "heddle-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	out, err := exec.Command("sh", "-ec", `cd ../..
		root=$1 dir=$2
		go build -C tools -o "$dir/packages" ./packages
		"$dir/packages" -out "$root/opt/new" -platforms linux/amd64 -formats deb,image
		make -s install DESTDIR="$root/opt/made"
		dpkg-deb -R "$root"/opt/new/*.deb "$dir/deb"
		mkdir "$root/opt/old"
	`, "sh", root, dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("failed to build the releases: %w: %s", err, out)
	}
	return errors.Join(
		repackage(dir+"/deb", released.Level, root+oldRelease+"/heddle.deb"),
		repackage(dir+"/deb", released.Level-1, root+oldRelease+"/lower-level.deb"))
}

// repackage writes an old release: the unpacked package with the latest release's binary, which claims to support level.
func repackage(unpacked string, level int, file string) error {
	binary, err := released.Binary(context.Background())
	if err != nil {
		return err
	}
	out, err := exec.Command("sh", "-ec", `deb=$1 binary=$2 level=$3 file=$4
		sed -i "s/^reads=.*/reads=$level/" "$deb/DEBIAN/preinst"
		sed -i 's/^Version: .*/Version: 0.0.0~0/' "$deb/DEBIAN/control"
		cp "$binary" "$deb/usr/bin/heddle"
		cp "$binary" "$deb/usr/libexec/heddle/heddle"
		dpkg-deb --root-owner-group -Zgzip -z1 -b "$deb" "$file"
	`, "sh", unpacked, binary, fmt.Sprint(level), file).CombinedOutput()
	if err != nil {
		return fmt.Errorf("failed to package the latest release: %w: %s", err, out)
	}
	return nil
}

// This test follows a package on systemd hosts: it is installed, upgraded and downgraded under
// traffic, replaces an installation from source, and is removed and purged.
//
//heddle:tier systemd
func TestPackageLifecycle(t *testing.T) {
	env := ownHosts(t, vm.Config{Hosts: 2, Bare: true, Containers: true, Files: addReleases})
	env.hostA, env.hostB = env.Hosts()[0], env.Hosts()[1]
	step := func(what string, do func()) {
		start := time.Now()
		do()
		t.Log(what, time.Since(start).Round(time.Second))
	}
	env.run(env.hostA, "sh", "-ec", "umount /var/lib/heddle && rmdir /var/lib/heddle") // the other host keeps it as a mount point
	for _, h := range env.Hosts() {
		env.run(h, "sh", "-ec", "mkdir -p /usr/local/bin /usr/local/libexec /usr/local/lib/sysctl.d /usr/local/lib/systemd/network /usr/local/lib/systemd/system /usr/local/share/doc; touch /usr/share/doc/other")
	}
	before := map[*vm.Host]string{env.hostA: env.inventory(env.hostA), env.hostB: env.inventory(env.hostB)}

	var a, b cluster.Endpoint
	step("install", func() {
		env.checkOutput(env.hostA, "dpkg -i "+oldRelease+"/heddle.deb", "heddle init")
		env.run(env.hostA, "heddle", "init")
		env.run(env.hostA, "heddle", "network", "create", network, "--ipv6")
		env.run(env.hostA, "heddle", "service", "create", "site", "--network", network, "--publish", "8080:80")
		env.run(env.hostA, "heddle", "attach", "a", "--network", network, "--service", "site")
		a = env.endpoint(env.hostA, "a")
	})
	step("make install", func() {
		env.run(env.hostB, "sh", "-ec", "cp -a "+sourceInstall+"/. / && systemctl daemon-reload && systemctl enable --now heddle")
		token := env.run(env.hostA, "heddle", "token", "create", "worker", "-q")
		env.run(env.hostB, "heddle", "join", env.hostA.Addr().String(), "--token", token)
		env.run(env.hostB, "heddle", "attach", "b", "--network", network)
		b = env.endpoint(env.hostB, "b")
		env.awaitReachable(env.hostA, "a", b)
	})
	stopPing := env.startPing(env.hostB, "b", a)
	stopServer := env.background(env.hostA, probeInWorkload("a", "serve", "-text", "site")...)
	stopLocal, stopRemote := env.startRequests(env.hostB, env.hostA), env.startRequests(env.hostA, env.hostB)
	step("upgrade", func() { env.checkUpgrade(env.hostA) })
	step("downgrade", func() { env.checkDowngrade(env.hostA) })
	step("from make install to a package", func() { env.checkReplacesSourceInstall(env.hostB) })
	stopLocal()
	stopRemote()
	stopServer()
	step("remove", func() {
		env.checkOutput(env.hostB, "dpkg -r heddle", "apt-get purge heddle")
		if env.runningDaemons(env.hostB) != "" {
			t.Errorf("the daemon still runs after the package was removed: %s", env.runningDaemons(env.hostB))
		}
	})
	stopPing()
	step("purge", func() {
		for _, h := range []*vm.Host{env.hostB, env.hostA} {
			env.run(h, "dpkg", "-P", "heddle")
			if after := env.inventory(h); after != before[h] {
				t.Errorf("%s differs from its state before installation:\n%s", h.Name(), diffLines(before[h], after))
			}
		}
	})
}

// startRequests sends requests to the port 8080 that a host publishes. The returned function stops them,
// and fails the test unless all have succeeded.
func (env testEnv) startRequests(client, to *vm.Host) (stop func()) {
	env.t.Helper()
	url := fmt.Sprintf("http://%s:8080", to.Addr())
	env.awaitOutput(client, "^site,", probeArgs("fetch", url)...)
	p := env.start(client, probeArgs("requests", "-rate", "50", url)...)

	return func() {
		env.t.Helper()
		_ = p.Signal(unix.SIGINT)
		outcomes, err := p.Wait(env.t.Context())
		if err != nil || outcomes == "" {
			env.t.Errorf("no requests were sent to %s: %v", url, err)
		}
		for outcome := range strings.Lines(outcomes) {
			if !strings.HasPrefix(outcome, url+" ok") {
				env.t.Errorf("a request was lost: %s", outcome)
			}
		}
		env.t.Log(strings.Count(outcomes, "\n"), "requests to", url)
	}
}

// checkUpgrade installs this tree's release over the old one. A modified configuration must
// survive.
func (env testEnv) checkUpgrade(h *vm.Host) {
	env.t.Helper()
	const changed = "log-level = \"debug\""
	env.run(h, "sh", "-ec", "echo '"+changed+"' >> /etc/heddle/heddle.toml")
	old := env.daemonPID(h)
	env.checkOutput(h, "HEDDLE_RELEASES="+newRelease+" sh "+newRelease+"/install.sh", "in its cluster as before")
	if now := env.daemonPID(h); now == old || now == "0" {
		env.t.Errorf("the daemon's PID after the upgrade is %s, and was %s; want a new process", now, old)
	}
	if conf := env.run(h, "cat", "/etc/heddle/heddle.toml"); !strings.Contains(conf, changed) {
		env.t.Errorf("the upgrade replaced the modified configuration:\n%s", conf)
	}
}

// checkDowngrade installs old releases over the new one. If an old release cannot read the
// managers' state, the installation must fail with an explanation and change nothing.
func (env testEnv) checkDowngrade(h *vm.Host) {
	env.t.Helper()
	version := env.run(h, "heddle", "version")
	if overlay.Level == released.Level {
		env.checkOutput(h, "dpkg -i "+oldRelease+"/heddle.deb", "downgrading")
		if env.run(h, "heddle", "version") == version {
			env.t.Errorf("the version after the downgrade is still %s", version)
		}
		env.checkOutput(h, "dpkg -i "+newRelease+"/*.deb", "")
	}
	env.waitFor("the cluster has this build's feature level", func(ctx context.Context) error {
		output, err := h.Output(ctx, "heddle", "status", "--format", "{{.Level}}")
		if err == nil && strings.TrimSpace(output) != fmt.Sprint(overlay.Level) {
			err = errors.New("the level is " + output)
		}
		return err
	})
	old := env.daemonPID(h)
	output, err := h.Output(env.t.Context(), "sh", "-c", "exec 2>&1; dpkg -i "+oldRelease+"/lower-level.deb")
	if err == nil || !strings.Contains(output, "feature level") {
		env.t.Errorf("want the downgrade refused because of the feature level, got:\n%s", output)
	}
	if now := env.daemonPID(h); now != old || env.run(h, "heddle", "version") != version {
		env.t.Errorf("after a refused downgrade, the daemon's PID is %s, and was %s", now, old)
	}
	if state := env.run(h, "dpkg-query", "-W", "-f", "${db:Status-Status}", "heddle"); state != "installed" {
		env.t.Errorf("after a refused downgrade the package is %s", state)
	}
}

// checkReplacesSourceInstall replaces an installation from source with the package. Exactly one
// daemon must run throughout.
func (env testEnv) checkReplacesSourceInstall(h *vm.Host) {
	env.t.Helper()
	env.checkOutput(h, "dpkg -i "+newRelease+"/*.deb", "built by hand")
	if running := env.runningDaemons(h); running != "/usr/local/libexec/heddle/heddle" {
		env.t.Errorf("with both installed, the running daemons are %q", running)
	}
	removal, err := exec.Command("make", "--no-print-directory", "-n", "-C", "../..", "uninstall").Output()
	if err != nil {
		env.t.Fatal(err)
	}
	env.run(h, "sh", "-ec", string(removal))
	env.run(h, "sh", "-ec", "systemctl daemon-reload && systemctl restart heddle")
	if running := env.runningDaemons(h); running != "/usr/libexec/heddle/heddle" {
		env.t.Errorf("with only the package installed, the running daemons are %q", running)
	}
	if state := env.run(h, "systemctl", "is-enabled", "heddle"); state != "enabled" {
		env.t.Errorf("the package's unit is %s", state)
	}
	if output := env.run(h, "dpkg", "-V", "heddle"); output != "" {
		env.t.Errorf("make uninstall removed files of the package:\n%s", output)
	}
	env.run(h, "systemd-analyze", "verify", "heddle.service", "heddle-attach@web.service", "heddle-backup.timer")
}

// checkOutput fails the test unless a shell command succeeds and prints want.
func (env testEnv) checkOutput(h *vm.Host, line, want string) {
	env.t.Helper()
	output := env.run(h, "sh", "-ec", "exec 2>&1 </dev/null; "+line)
	env.t.Logf("%s: %s\n%s", h.Name(), line, output)
	if !strings.Contains(output, want) {
		env.t.Errorf("%s did not print %q", line, want)
	}
}

// runningDaemons lists the executables of the heddle processes on a host.
func (env testEnv) runningDaemons(h *vm.Host) string {
	env.t.Helper()
	return env.run(h, "sh", "-c", "for p in $(busybox pidof heddle); do readlink /proc/$p/exe; done")
}

// inventory lists everything that a package could leave on a host, one item per line.
func (env testEnv) inventory(h *vm.Host) string {
	env.t.Helper()
	return env.run(h, "sh", "-c", `
		find /etc /usr/bin /usr/local /usr/share/heddle /usr/share/doc /run /tmp -xdev \
			-path '/run/systemd/*' -prune -o -path '/run/udev/*' -prune -o -path /run/mount -prune -o -print
		find /usr /var -xdev -name '*heddle*'
		find /var/lib/heddle /sys/fs/bpf
		cat /etc/passwd /etc/group
		ip -o link | cut -d: -f2; ip rule; ip -6 rule; ip route show table all
		nft list ruleset
		systemctl list-unit-files --no-legend 'heddle*'
		systemctl list-units --all --no-legend 'heddle*'
		cd /proc/sys/net && grep -r . ipv4/ip_forward ipv4/conf/all ipv4/conf/default ipv6/conf/all ipv6/conf/default; true`)
}

// diffLines lists the lines that only one of two texts has.
func diffLines(before, after string) string {
	var out strings.Builder
	for _, side := range []struct{ sign, has, lacks string }{{"-", before, after}, {"+", after, before}} {
		inOther := map[string]bool{}
		for line := range strings.Lines(side.lacks + "\n") {
			inOther[line] = true
		}
		for line := range strings.Lines(side.has + "\n") {
			if !inOther[line] {
				out.WriteString(side.sign + line)
			}
		}
	}
	return out.String()
}
