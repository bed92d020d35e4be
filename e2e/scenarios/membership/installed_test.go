//go:build linux

package membership

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// `make install` installs the lightweight client as "heddle". It supports every command of the full
// binary.
func TestInstalledClient(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	h, root := env.Host(1), t.TempDir()
	if out, err := exec.Command("make", "-C", "../../..", "install", "PREFIX=", "DESTDIR="+root).CombinedOutput(); err != nil {
		t.Fatalf("make install: %v\n%s", err, out)
	}
	client, fullBinary := filepath.Join(root, "bin/heddle"), filepath.Join(root, "libexec/heddle/heddle")
	info, err := buildinfo.ReadFile(client)
	must(err)
	for _, m := range info.Deps {
		isForRollouts := m.Path == "github.com/hashicorp/yamux"
		if !isForRollouts && regexp.MustCompile(`hashicorp|prometheus|ebpf|nftables|miekg|wireguard`).MatchString(m.Path) {
			t.Errorf("the client links %s, which only the daemon needs and which slows every command", m.Path)
		}
	}
	h.Install(client)
	defer h.Install("")
	must(h.StopDaemon())
	if out, err := h.Output(t.Context(), "heddle", "doctor", "-v"); !strings.Contains(out, "kernel") {
		t.Errorf("doctor without a daemon printed %q: %v", out, err)
	}
	must(h.StartDaemon())
	env.Attach(h, "web", env.CreateNetwork(h))
	must(os.Remove(fullBinary))
	env.HeddleFails(h, 1, []string{fullBinary, "reinstall heddle"}, "daemon")
}
