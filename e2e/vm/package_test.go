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

// Where the hosts have what they install.
const (
	newRelease = "/opt/new"  // the files of a release, of this tree
	oldRelease = "/opt/old"  // the same of the released commit
	handmade   = "/opt/made" // what `make install` puts on a host
)

// bare are two hosts that have never heard of heddle, and dpkg.
var bare = once{
	cfg:     vm.Config{Hosts: 2, Bare: true, Files: addReleases},
	prepare: func(context.Context, []*vm.Host) error { return nil },
}

func addReleases(root string) error {
	dir, err := os.MkdirTemp("", "heddle-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	// The older release is the same package with the program of then.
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
		return fmt.Errorf("make the releases: %w: %s", err, out)
	}
	return nil
}

// A package's life on hosts that systemd has booted: installed, upgraded and put back under traffic, put in
// the place of a heddle that was built by hand, removed and purged.
func TestLifeOfAPackage(t *testing.T) {
	w := bare.world(t)
	w.one, w.two = w.Hosts()[0], w.Hosts()[1]
	step := func(what string, do func()) {
		begin := time.Now()
		do()
		t.Log(what, time.Since(begin).Round(time.Second))
	}
	w.ok(w.one, "sh", "-ec", "umount /var/lib/heddle && rmdir /var/lib/heddle") // the other's stays a disk of its own
	for _, h := range w.Hosts() {
		w.ok(h, "sh", "-ec", "mkdir -p /usr/local/bin /usr/local/libexec /usr/local/lib/sysctl.d /usr/local/lib/systemd/network /usr/local/lib/systemd/system /usr/local/share; touch /usr/share/doc/other")
	}
	before := map[*vm.Host]string{w.one: w.all(w.one), w.two: w.all(w.two)}

	var a, b cluster.Endpoint
	step("install", func() {
		w.says(w.one, "dpkg -i "+oldRelease+"/heddle.deb", "heddle init")
		w.ok(w.one, "heddle", "init")
		w.ok(w.one, "heddle", "network", "create", network, "--ipv6")
		w.ok(w.one, "heddle", "attach", "a", "--network", network)
		a = w.endpoint(w.one, "a")
	})
	step("make install", func() {
		w.ok(w.two, "sh", "-ec", "cp -a "+handmade+"/. / && systemctl daemon-reload && systemctl enable --now heddle")
		token := w.ok(w.one, "heddle", "token", "create", "worker", "-q")
		w.ok(w.two, "heddle", "join", w.one.Addr().String(), "--token", token)
		w.ok(w.two, "heddle", "attach", "b", "--network", network)
		b = w.endpoint(w.two, "b")
		w.meets(w.one, "a", b)
	})
	end := w.streamEvery("50ms", w.two, "b", a) // for minutes, which costs an emulated processor much
	step("upgrade", func() { w.upgrades(w.one) })
	step("downgrade", func() { w.goesBack(w.one) })
	step("from make install to a package", func() { w.changesHands(w.two) })
	step("remove", func() {
		w.says(w.two, "dpkg -r heddle", "apt-get purge heddle")
		if w.runs(w.two) != "" {
			t.Errorf("a removed package's daemon runs: %s", w.runs(w.two))
		}
	})
	end()
	step("purge", func() {
		for _, h := range []*vm.Host{w.two, w.one} {
			w.ok(h, "dpkg", "-P", "heddle")
			if after := w.all(h); after != before[h] {
				t.Errorf("%s has what it had not before:\n%s", h.Name(), difference(before[h], after))
			}
		}
	})
}

// upgrades installs this tree's release over the older one. A changed configuration stays.
func (w world) upgrades(h *vm.Host) {
	w.t.Helper()
	const changed = "log-level = \"debug\""
	w.ok(h, "sh", "-ec", "echo '"+changed+"' >> /etc/heddle/heddle.toml")
	was := w.pid(h)
	w.says(h, "HEDDLE_RELEASES="+newRelease+" sh "+newRelease+"/install.sh", "in its cluster as before")
	if is := w.pid(h); is == was || is == "0" {
		w.t.Errorf("the upgrade has left the daemon's process %s, which was %s", is, was)
	}
	if conf := w.ok(h, "cat", "/etc/heddle/heddle.toml"); !strings.Contains(conf, changed) {
		w.t.Errorf("the upgrade has taken the configuration that was changed:\n%s", conf)
	}
}

// goesBack puts the older release in the place of the newer one, which works unless the managers' state
// has what it can't read. Then it is told, and nothing has changed.
func (w world) goesBack(h *vm.Host) {
	w.t.Helper()
	version := w.ok(h, "heddle", "version")
	if overlay.Level == released.Level {
		w.says(h, "dpkg -i "+oldRelease+"/heddle.deb", "downgrading")
		if w.ok(h, "heddle", "version") == version {
			w.t.Errorf("after the downgrade it is still %s", version)
		}
		w.says(h, "dpkg -i "+newRelease+"/*.deb", "")
		return
	}
	w.soon(time.Minute, "the cluster has this build's feature level", func(ctx context.Context) error {
		said, err := h.Output(ctx, "heddle", "status", "--format", "{{.Level}}")
		if err == nil && strings.TrimSpace(said) != fmt.Sprint(overlay.Level) {
			err = errors.New("it has " + said)
		}
		return err
	})
	was := w.pid(h)
	said, err := h.Output(w.t.Context(), "sh", "-c", "exec 2>&1; dpkg -i "+oldRelease+"/heddle.deb")
	if err == nil || !strings.Contains(said, "feature level") {
		w.t.Errorf("a release that can't read the state is installed, and says:\n%s", said)
	}
	if is := w.pid(h); is != was || w.ok(h, "heddle", "version") != version {
		w.t.Errorf("after a refused downgrade the daemon's process is %s, and was %s", is, was)
	}
	if state := w.ok(h, "dpkg-query", "-W", "-f", "${db:Status-Status}", "heddle"); state != "installed" {
		w.t.Errorf("after a refused downgrade the package is %s", state)
	}
}

// changesHands puts the package in the place of what was built by hand: one daemon runs all the time.
func (w world) changesHands(h *vm.Host) {
	w.t.Helper()
	w.says(h, "dpkg -i "+newRelease+"/*.deb", "built by hand")
	if runs := w.runs(h); runs != "/usr/local/libexec/heddle/heddle" {
		w.t.Errorf("beside a heddle that was built by hand there runs %q", runs)
	}
	removal, err := exec.Command("make", "-s", "-n", "-C", "../..", "uninstall").Output()
	if err != nil {
		w.t.Fatal(err)
	}
	w.ok(h, "sh", "-ec", string(removal))
	w.ok(h, "sh", "-ec", "systemctl daemon-reload && systemctl restart heddle")
	if runs := w.runs(h); runs != "/usr/libexec/heddle/heddle" {
		w.t.Errorf("with the package alone there runs %q", runs)
	}
	if state := w.ok(h, "systemctl", "is-enabled", "heddle"); state != "enabled" {
		w.t.Errorf("the package's unit is %s", state)
	}
	if said := w.ok(h, "dpkg", "-V", "heddle"); said != "" {
		w.t.Errorf("what was built by hand has taken something of the package with it:\n%s", said)
	}
	w.ok(h, "systemd-analyze", "verify", "heddle.service", "heddle-attach@web.service", "heddle-backup.timer")
}

// says fails the test unless a line of shell succeeds and says something.
func (w world) says(h *vm.Host, line, want string) {
	w.t.Helper()
	said := w.ok(h, "sh", "-ec", "exec 2>&1 </dev/null; "+line)
	w.t.Logf("%s: %s\n%s", h.Name(), line, said)
	if !strings.Contains(said, want) {
		w.t.Errorf("%s does not say %q", line, want)
	}
}

// runs lists the programs of the daemons that run on a host.
func (w world) runs(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "sh", "-c", "for p in $(busybox pidof heddle); do readlink /proc/$p/exe; done")
}

// all is what a package could leave on a host, one thing a line.
func (w world) all(h *vm.Host) string {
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
