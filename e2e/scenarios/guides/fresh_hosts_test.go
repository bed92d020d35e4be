//go:build linux

package guides

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/vm"
	"github.com/heddle-net/heddle/internal/testenv"
)

// freshEnv has three hosts with systemd, sshd and Docker, but without heddle or Go. Its client has a
// checkout, and can log in as admin, who has sudo, as guest, who does not, and until harden as root.
type freshEnv struct {
	httpsEnv
	servers  []*vm.Host
	checkout string
}

// addDockerScript replaces the image's Docker, which is too old for the tutorial, with the one in $2.
const addDockerScript = `cd "$1"; mkdir -p usr/bin usr/sbin etc/docker
cp "$2/usr/sbin/dockerd" "$2/usr/sbin/docker-proxy" usr/sbin
cp -L "$2"/usr/bin/containerd* "$2/usr/bin/docker" usr/bin
if [ -e "$2/usr/bin/runc" ]; then
	cp -L "$2/usr/bin/runc" usr/sbin
	cp -L --parents "$2-conda/lib/libseccomp.so.2" .
fi
echo '{"storage-driver": "overlay2", "data-root": "/var/lib/heddle/docker"}' >etc/docker/daemon.json`

// addUFWScript copies this machine's ufw to $1, with the configuration of a new installation.
const addUFWScript = `cd "$1"; mkdir -p etc/ufw/applications.d usr/lib
cp -R --parents /usr/sbin/ufw /usr/lib/python3/dist-packages/ufw /usr/share/ufw /etc/default/ufw .
cp -R /lib/ufw usr/lib
cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf etc/ufw
touch etc/ufw/sysctl.conf
for name in iptables-restore ip6tables-restore; do ln -s xtables-nft-multi usr/sbin/$name; done`

// hardenScript leaves a host as providers deliver it: with a second address $1, without a login for
// root or a second session, and with a firewall that admits only SSH, and rejects a client's sixth connection in 30 seconds.
const hardenScript = `ip address add "$1" dev eth0
printf '%s\n' 'PermitRootLogin no' 'MaxSessions 1' >>/etc/ssh/sshd_config
systemctl restart ssh
ufw limit ssh
ufw --force enable`

// provisionScript does what a cloud image's first boot would. It admits the key $1, and prints the host's.
const provisionScript = `echo 'nameserver 192.168.77.254' >/etc/resolv.conf
printf '%s\n' 'sshd:*:900:65534::/run/sshd:/bin/false' 'admin:*:1000:100::/:/bin/bash' 'guest:*:1001:100::/:/bin/sh' >>/etc/passwd
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
printf '%s\n' 'auth required pam_unix.so' 'account required pam_permit.so' 'session required pam_permit.so' | tee /etc/pam.d/sudo >/etc/pam.d/other
echo 'echo Welcome' >/.bashrc
echo "$1" >/etc/ssh/authorized_keys
echo 'AuthorizedKeysFile /etc/ssh/authorized_keys' >/etc/ssh/sshd_config
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
runc --version >&2
systemctl start ssh docker
cat /etc/ssh/ssh_host_ed25519_key.pub`

// checkoutScript copies the working tree to $1, so that the test leaves its bin and dist alone.
const checkoutScript = `cd ../../..
git clone --quiet --shared --no-checkout . "$1"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$1"
` + dropCapabilities + `"$1/deploy/examples/shop/compose.yaml"`

// dropCapabilities edits the Compose file whose name follows. The hosts lack CAP_MKNOD, so their containers must do without it.
const dropCapabilities = `sed -i 's/^    image: .*/&\n    cap_drop: [ALL]\n    cap_add: [CHOWN, SETGID, SETUID]/' `

func runLocally(script string, args ...string) error {
	if out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

func startFreshHosts(t *testing.T) freshEnv {
	t.Helper()
	harness.NeedRoot(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "ufw")
	if reason := vm.Missing(); reason != "" {
		t.Skip(reason)
	}
	underlay, err := lab.New(t.Context(), t.Name(), withGo(t, lab.Config{Hosts: 4}))
	if err != nil {
		t.Fatal(err)
	}

	env := freshEnv{checkout: filepath.Join(underlay.Dir(), "checkout")}
	env.Env = harness.NewEnv(t, &cluster.Cluster{Lab: underlay})
	env.nodes, env.client = underlay.Hosts()[:3], underlay.Host(4)
	t.Cleanup(func() { env.Must(underlay.Close()) })
	env.Must(runLocally(checkoutScript, env.checkout))

	addPrograms := func(root string) error {
		return errors.Join(runLocally(addDockerScript, root, lab.Docker().Prefix), runLocally(addUFWScript, root))
	}
	booted, err := vm.New(t.Context(), vm.Config{Hosts: 3, Bare: true, Containers: true, Underlay: underlay, Files: addPrograms})
	env.Must(err)
	booted.CPUMeter().Report(t)
	env.servers = booted.Hosts()
	t.Cleanup(func() {
		env.logJournalsOnFailure()
		env.Must(booted.Close())
	})

	key, knownHosts := env.NewSSHClient(env.client), ""
	for _, h := range env.servers {
		knownHosts += h.Name() + " " + env.onServer(h, provisionScript, key) + "\n"
	}
	env.WriteFile(env.client, "/etc/ssh/ssh_known_hosts", knownHosts)
	return env
}

// harden runs hardenScript on each host, and makes admin the client's default user. After it, only
// heddle can reach Docker from the client.
func (env freshEnv) harden() {
	env.T.Helper()
	for i, h := range env.servers {
		env.onServer(h, hardenScript, fmt.Sprintf("10.200.0.%d/24", i+1))
	}
	env.Sh(env.client, "echo 'User admin' >>/etc/ssh/ssh_config")
}

// resetSSHLimit stands for a pause of 30 seconds, after which ufw has forgotten the client's connections.
func (env freshEnv) resetSSHLimit() {
	env.T.Helper()
	env.onEachServer("echo / >/proc/net/xt_recent/DEFAULT")
}

// applyPrintedRules runs the firewall commands that the output of `make cluster` has for a host.
func (env freshEnv) applyPrintedRules(h *vm.Host, output string) {
	env.T.Helper()
	env.onServer(h, `echo "$1" | sed -n "/^Run as root on.*$2/,/^[^ ]/s/^  //p" | grep . >/run/rules; sh -e /run/rules`, output, h.Name())
}

// withGo gives a lab this machine's Go and its caches. The lab cannot download modules.
func withGo(t *testing.T, cfg lab.Config) lab.Config {
	out, err := exec.Command("go", "env", "GOROOT", "GOCACHE", "GOMODCACHE").Output()
	if err := errors.Join(err, runLocally("cd ../../..; go list -deps -test ./cmd/heddle; go list -C tools -deps ./packages")); err != nil {
		t.Fatal(err)
	}
	values := strings.Split(string(out), "\n")
	cfg.Bin, cfg.Env = values[0]+"/bin", []string{"GOCACHE=" + values[1], "GOMODCACHE=" + values[2], "GOPROXY=off"}
	return cfg
}

func (env freshEnv) logJournalsOnFailure() {
	if !env.T.Failed() {
		return
	}
	for _, h := range env.servers {
		out, _ := h.Output(context.Background(), "journalctl", "-n", "30", "-o", "cat", "-u", "heddle")
		env.T.Logf("%s: end of the journal:\n%s", h.Name(), out)
	}
}

// onServer runs a script as root, and returns its output.
func (env freshEnv) onServer(h *vm.Host, script string, args ...string) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), append([]string{"sh", "-ec", script, "sh"}, args...)...)
	env.Must(err)
	return strings.TrimSpace(out)
}

// onEachServer returns the outputs of a script.
func (env freshEnv) onEachServer(script string) (outputs []string) {
	env.T.Helper()
	for _, h := range env.servers {
		outputs = append(outputs, env.onServer(h, script))
	}
	return outputs
}

// inCheckout runs a command on the client, which must have an exit code and print all of words.
func (env freshEnv) inCheckout(line string, wantCode int, words ...string) string {
	env.T.Helper()
	out, err := env.client.Output(env.T.Context(), "sh", "-c", `exec 2>&1; cd "$0"; `+line, env.checkout)
	code := 0
	if exit, ok := errors.AsType[*lab.ExitError](err); ok {
		code, err = exit.Code, nil
	}
	env.Must(err)
	env.T.Logf("%s\n%s", line, out)

	if code != wantCode || strings.Contains(out, "HDL1-") {
		env.T.Fatalf("%s: got exit code %d; want %d, and no token in the output", line, code, wantCode)
	}
	for _, word := range words {
		if !strings.Contains(out, word) {
			env.T.Fatalf("%s did not print %q", line, word)
		}
	}
	return out
}

// provideInternet stands in for Let's Encrypt, the site's DNS name and Docker Hub.
func (env freshEnv) provideInternet() {
	testenv.NeedTools(env.T, "nginx", dockerd.Caddy.Program)
	postgres := harness.NeedPostgres(env.T)
	startPebble(env.Env, env.client)
	env.setARecords(env.nodes...)

	ctx, current := env.T.Context(), dockerd.New(env.client)
	for _, h := range env.servers {
		env.Sh(env.client, fmt.Sprintf("docker context create %s --docker host=ssh://%[1]s && docker context use %[1]s", h.Name()))
		env.Must(errors.Join(current.ImportNginx(ctx), current.ImportProxy(ctx, dockerd.Caddy)))
	}
	env.Must(current.ImportPostgres(ctx, postgres)) // only the last host runs it
	env.Sh(env.client, "docker context use default")
}

// tutorialUpToHTTPS returns the page before its policy.
func (env freshEnv) tutorialUpToHTTPS() string {
	page, err := os.ReadFile(tutorialPage)
	env.Must(err)
	setUp, _, _ := strings.Cut(string(page), policySection)
	return setUp
}
