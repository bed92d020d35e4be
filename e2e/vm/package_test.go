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

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/e2e/vm"
	"github.com/heddle-net/heddle/overlay"
)

// Paths of the installation files in the hosts.
const (
	newRelease    = "/opt/new"  // release files built from this tree
	oldRelease    = "/opt/old"  // the package built from the released commit
	sourceInstall = "/opt/made" // the files that `make install` installs
)

// bare is two hosts that have dpkg but no heddle.
var bare = lazyLab{
	cfg:     vm.Config{Hosts: 2, Bare: true, Files: addReleases},
	prepare: func(context.Context, []*vm.Host) error { return nil },
}

func addReleases(root string) error {
	dir, err := os.MkdirTemp("", "heddle-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	// The old release is the same package with the released commit's binary.
	out, err := exec.Command("sh", "-ec", `cd ../..
		root=$1 dir=$2 commit=$3 level=$4 deb=$2/deb
		git cat-file -e "$commit^{commit}" || { echo "the history lacks commit $commit; fetch it: git fetch --unshallow"; exit 1; }
		go build -C tools -o "$dir/packages" ./packages
		"$dir/packages" -out "$root/opt/new" -platforms linux/amd64
		rm "$root"/opt/new/*.rpm "$root"/opt/new/*.apk "$root"/opt/new/*.tar.gz
		make -s install DESTDIR="$root/opt/made"
		dpkg-deb -R "$root"/opt/new/*.deb "$deb"
		sed -i "s/^reads=.*/reads=$level/" "$deb/DEBIAN/preinst"
		sed -i 's/^Version: .*/Version: 0.0.0~0/' "$deb/DEBIAN/control"
		mkdir "$root/opt/old" "$dir/old"
		git archive "$commit" | tar -x -C "$dir/old"
		(cd "$dir/old" && go build -trimpath -ldflags '-s -w -X main.version=v0.0.0-0' -o "$deb/usr/bin/heddle" ./cmd/heddle)
		dpkg-deb --root-owner-group -Zgzip -z1 -b "$deb" "$root/opt/old/heddle.deb"
	`, "sh", root, dir, released.Commit, fmt.Sprint(released.Level)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("failed to build the releases: %w: %s", err, out)
	}
	return nil
}

// This test follows a package on systemd hosts: it is installed, upgraded and downgraded under
// traffic, replaces an installation from source, and is removed and purged.
func TestPackageLifecycle(t *testing.T) {
	w := bare.world(t)
	w.one, w.two = w.Hosts()[0], w.Hosts()[1]
	step := func(what string, do func()) {
		begin := time.Now()
		do()
		t.Log(what, time.Since(begin).Round(time.Second))
	}
	w.ok(w.one, "sh", "-ec", "umount /var/lib/heddle && rmdir /var/lib/heddle") // the other host keeps it as a mount point
	for _, h := range w.Hosts() {
		w.ok(h, "sh", "-ec", "mkdir -p /usr/local/bin /usr/local/libexec /usr/local/lib/sysctl.d /usr/local/lib/systemd/network /usr/local/lib/systemd/system /usr/local/share; touch /usr/share/doc/other")
	}
	before := map[*vm.Host]string{w.one: w.inventory(w.one), w.two: w.inventory(w.two)}

	var a, b cluster.Endpoint
	step("install", func() {
		w.prints(w.one, "dpkg -i "+oldRelease+"/heddle.deb", "heddle init")
		w.ok(w.one, "heddle", "init")
		w.ok(w.one, "heddle", "network", "create", network, "--ipv6")
		w.ok(w.one, "heddle", "attach", "a", "--network", network)
		a = w.endpoint(w.one, "a")
	})
	step("make install", func() {
		w.ok(w.two, "sh", "-ec", "cp -a "+sourceInstall+"/. / && systemctl daemon-reload && systemctl enable --now heddle")
		token := w.ok(w.one, "heddle", "token", "create", "worker", "-q")
		w.ok(w.two, "heddle", "join", w.one.Addr().String(), "--token", token)
		w.ok(w.two, "heddle", "attach", "b", "--network", network)
		b = w.endpoint(w.two, "b")
		w.awaitReachable(w.one, "a", b)
	})
	end := w.streamEvery("50ms", w.two, "b", a) // runs for minutes, so a higher rate would overload an emulated CPU
	step("upgrade", func() { w.checkUpgrade(w.one) })
	step("downgrade", func() { w.checkDowngrade(w.one) })
	step("from make install to a package", func() { w.checkReplacesSourceInstall(w.two) })
	step("remove", func() {
		w.prints(w.two, "dpkg -r heddle", "apt-get purge heddle")
		if w.daemons(w.two) != "" {
			t.Errorf("the daemon still runs after the package was removed: %s", w.daemons(w.two))
		}
	})
	end()
	step("purge", func() {
		for _, h := range []*vm.Host{w.two, w.one} {
			w.ok(h, "dpkg", "-P", "heddle")
			if after := w.inventory(h); after != before[h] {
				t.Errorf("%s differs from its state before installation:\n%s", h.Name(), difference(before[h], after))
			}
		}
	})
}

// checkUpgrade installs this tree's release over the old one. A modified configuration must
// survive.
func (w world) checkUpgrade(h *vm.Host) {
	w.t.Helper()
	const changed = "log-level = \"debug\""
	w.ok(h, "sh", "-ec", "echo '"+changed+"' >> /etc/heddle/heddle.toml")
	was := w.pid(h)
	w.prints(h, "HEDDLE_RELEASES="+newRelease+" sh "+newRelease+"/install.sh", "in its cluster as before")
	if is := w.pid(h); is == was || is == "0" {
		w.t.Errorf("the daemon's PID after the upgrade is %s, and was %s; want a new process", is, was)
	}
	if conf := w.ok(h, "cat", "/etc/heddle/heddle.toml"); !strings.Contains(conf, changed) {
		w.t.Errorf("the upgrade replaced the modified configuration:\n%s", conf)
	}
}

// checkDowngrade installs the old release over the new one. If the old release cannot read the
// managers' state, the installation must fail with an explanation and change nothing.
func (w world) checkDowngrade(h *vm.Host) {
	w.t.Helper()
	version := w.ok(h, "heddle", "version")
	if overlay.Level == released.Level {
		w.prints(h, "dpkg -i "+oldRelease+"/heddle.deb", "downgrading")
		if w.ok(h, "heddle", "version") == version {
			w.t.Errorf("the version after the downgrade is still %s", version)
		}
		w.prints(h, "dpkg -i "+newRelease+"/*.deb", "")
		return
	}
	w.soon(time.Minute, "the cluster has this build's feature level", func(ctx context.Context) error {
		said, err := h.Output(ctx, "heddle", "status", "--format", "{{.Level}}")
		if err == nil && strings.TrimSpace(said) != fmt.Sprint(overlay.Level) {
			err = errors.New("the level is " + said)
		}
		return err
	})
	was := w.pid(h)
	said, err := h.Output(w.t.Context(), "sh", "-c", "exec 2>&1; dpkg -i "+oldRelease+"/heddle.deb")
	if err == nil || !strings.Contains(said, "feature level") {
		w.t.Errorf("want the downgrade refused because of the feature level, got:\n%s", said)
	}
	if is := w.pid(h); is != was || w.ok(h, "heddle", "version") != version {
		w.t.Errorf("after a refused downgrade, the daemon's PID is %s, and was %s", is, was)
	}
	if state := w.ok(h, "dpkg-query", "-W", "-f", "${db:Status-Status}", "heddle"); state != "installed" {
		w.t.Errorf("after a refused downgrade the package is %s", state)
	}
}

// checkReplacesSourceInstall replaces an installation from source with the package. Exactly one
// daemon must run throughout.
func (w world) checkReplacesSourceInstall(h *vm.Host) {
	w.t.Helper()
	w.prints(h, "dpkg -i "+newRelease+"/*.deb", "built by hand")
	if runs := w.daemons(h); runs != "/usr/local/libexec/heddle/heddle" {
		w.t.Errorf("with both installed, the running daemons are %q", runs)
	}
	removal, err := exec.Command("make", "--no-print-directory", "-n", "-C", "../..", "uninstall").Output()
	if err != nil {
		w.t.Fatal(err)
	}
	w.ok(h, "sh", "-ec", string(removal))
	w.ok(h, "sh", "-ec", "systemctl daemon-reload && systemctl restart heddle")
	if runs := w.daemons(h); runs != "/usr/libexec/heddle/heddle" {
		w.t.Errorf("with only the package installed, the running daemons are %q", runs)
	}
	if state := w.ok(h, "systemctl", "is-enabled", "heddle"); state != "enabled" {
		w.t.Errorf("the package's unit is %s", state)
	}
	if said := w.ok(h, "dpkg", "-V", "heddle"); said != "" {
		w.t.Errorf("make uninstall removed files of the package:\n%s", said)
	}
	w.ok(h, "systemd-analyze", "verify", "heddle.service", "heddle-attach@web.service", "heddle-backup.timer")
}

// prints fails the test unless a shell command succeeds and prints want.
func (w world) prints(h *vm.Host, line, want string) {
	w.t.Helper()
	said := w.ok(h, "sh", "-ec", "exec 2>&1 </dev/null; "+line)
	w.t.Logf("%s: %s\n%s", h.Name(), line, said)
	if !strings.Contains(said, want) {
		w.t.Errorf("%s did not print %q", line, want)
	}
}

// daemons lists the executables of the heddle processes on a host.
func (w world) daemons(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "sh", "-c", "for p in $(busybox pidof heddle); do readlink /proc/$p/exe; done")
}

// inventory lists everything that a package could leave on a host, one item per line.
func (w world) inventory(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "sh", "-c", `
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

// difference lists the lines that only one of two texts has.
func difference(before, after string) string {
	var out strings.Builder
	for _, side := range []struct{ sign, has, lacks string }{{"-", before, after}, {"+", after, before}} {
		there := map[string]bool{}
		for line := range strings.Lines(side.lacks + "\n") {
			there[line] = true
		}
		for line := range strings.Lines(side.has + "\n") {
			if !there[line] {
				out.WriteString(side.sign + line)
			}
		}
	}
	return out.String()
}
