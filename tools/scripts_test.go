package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// These stand in for a system whose Debian unstable has the Docker release $UNSTABLE, and whose packages
// enable and start a service as those of debhelper do. $T/log has the services that were started.
var fakePrograms = map[string]string{
	"id":                 "echo 0",
	"dpkg":               "echo amd64",
	"micromamba":         `mkdir -p "$5/bin"; ln -s /bin/true "$5/bin/docker-compose"`,
	"go":                 `printf '#!/bin/sh\necho Docker version 29.8.1\n' >"$GOBIN/dockerd"; chmod +x "$GOBIN/dockerd"`,
	"deb-systemd-invoke": `echo "$@" >>"$T/log"`,
	"systemctl": `[ "$1" != list-unit-files ] || exec cat "$T/enabled"
shift 2; for unit; do sed -i "/^$unit /d" "$T/enabled"; done`,
	"dpkg-deb": `mkdir -p root/usr/sbin root/usr/bin root/usr/libexec/docker/cli-plugins
case $2 in
docker.io_*) printf '#!/bin/sh\necho Docker version %s\n' "${2#*_}" >root/usr/sbin/dockerd; chmod +x root/usr/sbin/dockerd ;;
docker-compose_*) ln -s /bin/true root/usr/libexec/docker/cli-plugins/docker-compose ;;
esac`,
	"apt-get": `version=$UNSTABLE
for word; do
	shift
	case $word in
	indextargets) exec echo "file:$T/mirror/debian/" ;;
	Dir::Etc::SourceList=*) ! grep -q snapshot "${word#*=}" || version=28.5.2 ;;
	DPkg::Path=*) PATH=$(echo "$word" | sed 's/.*=//; s/:.*//'):$PATH ;;
	download) [ "$1" != --print-uris ] || exec echo "'uri' $2_$version.deb"; for name; do touch "${name}_$version.deb"; done; exit ;;
	install) shift 2; for name; do echo "$name.service enabled" >>"$T/enabled"; deb-systemd-invoke start "$name"; done; exit "${APT_STATUS:-0}" ;;
	esac
done`,
}

// run runs a script among the fake programs. It finds copies of the scripts in $T, which install into $T/opt.
func run(t *testing.T, script string) string {
	t.Helper()
	if _, err := os.Stat("/usr/lib/apt/apt-helper"); err != nil {
		t.Skip("the scripts need Debian or Ubuntu")
	}
	dir := t.TempDir()
	for name, text := range fakePrograms {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command("sh", "-ec", `for f in *.sh; do sed "s,=/opt/,=$T/opt/,; s,^keyring=.*,keyring=/dev/null," $f >"$T/$f"; done
		cd "$T"; mkdir opt; touch log; echo 'own.service enabled' >enabled; chmod +x ./*.sh
		`+script)
	cmd.Env = []string{"T=" + dir, "PATH=" + dir + ":/usr/bin:/bin", "DEBIAN_ARCHIVE=file:" + dir + "/archive", "DEBIAN_SNAPSHOT=file:" + dir + "/snapshot"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.ReplaceAll(string(out), dir, "")
}

func TestSetupLeavesNoServiceRunningOrEnabled(t *testing.T) {
	// Whatever this machine has, the setup lacks two packages.
	const setup = `sed -i 's,^need ip .*,need /missing caddy; need /missing ufw,; /^need [a-z]/d' setup.sh; `
	for _, command := range []string{"./setup.sh core", "APT_STATUS=100 ./setup.sh core"} {
		if got := run(t, setup+command+" >/dev/null 2>&1; cat log enabled"); got != "own.service enabled\nufw.service enabled\n" {
			t.Errorf("%s has started or left enabled:\n%s", command, got)
		}
	}
}

func TestEndedSuiteComesFromTheArchive(t *testing.T) {
	got := run(t, `for d in mirror/debian/dists/bookworm archive/debian/dists/bookworm archive/debian/dists/bullseye; do
			mkdir -p $d; echo Suite >$d/Release
		done
		. ./debian-apt.sh; use_debian "$T/apt" amd64 bookworm bullseye unknown; cat apt/sources.list`)
	const want = `deb [signed-by=/dev/null] file:/mirror/debian/ bookworm main
deb [signed-by=/dev/null check-valid-until=no] file:/archive/debian bullseye main
deb [signed-by=/dev/null] file:/mirror/debian/ unknown main
`
	if got != want {
		t.Errorf("got the sources:\n%s\nwant:\n%s", got, want)
	}
}

func TestDocker28OutlivesDebianUnstable(t *testing.T) {
	for command, want := range map[string]string{
		"UNSTABLE=28.9.9 ./install-docker.sh 28": "Docker version 28.9.9",
		"UNSTABLE=29.1.0 ./install-docker.sh 28": "Docker version 28.5.2",
		// CI needs neither Docker 28 nor the snapshot.
		"UNSTABLE=29.1.0 DEBIAN_SNAPSHOT=file:/missing ./install-docker.sh 29": "Docker version 29.8.1",
	} {
		if got := run(t, command); !strings.Contains(got, want) {
			t.Errorf("%s: want %q, got:\n%s", command, want, got)
		}
	}
}

// A fixed version loses its security fixes within a year, and then fails the scan of a release.
func TestWorkflowsUseASupportedGo(t *testing.T) {
	for _, name := range []string{"ci.yml", "release.yml"} {
		text, err := os.ReadFile("../.github/workflows/" + name)
		if err != nil {
			t.Fatal(err)
		}
		if pin := regexp.MustCompile(`go-version(-file:|: "?\d).*`).Find(text); pin != nil {
			t.Errorf("%s has %s; use oldstable", name, pin)
		}
	}
}
