//go:build linux

package services

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A name of heddle's that has no address does not hide a LAN machine with the same short name.
func TestShortNamesReachTheLAN(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "gcc", "musl-gcc", "dnsmasq")
	programs := t.TempDir()
	for libc, compiler := range map[string]string{"glibc": "gcc", "musl": "musl-gcc"} {
		out, err := exec.Command(compiler, "-static", "-o", filepath.Join(programs, libc), "../../testdata/lookup.c").CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", compiler, err, out)
		}
	}

	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	server, err := h.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--local=/#/", "--bind-interfaces", "--listen-address=127.0.0.1",
		"--host-record=gitlab.lan.test,nas.lan.test,wiki.lan.test,ci.lan.test,web.lan.test,printer,192.0.2.7",
	}})
	env.Must(err)
	defer func() { _ = server.Kill() }()
	env.WriteFile(h, "/etc/resolv.conf", "search corp.test lan.test\nnameserver 127.0.0.1\n")
	env.AwaitShell(h, "getent hosts gitlab")

	env.Heddle(h, "network", "create", "gitlab")
	env.Heddle(h, "service", "create", "wiki", "--network", "gitlab", "--endpoint-mode", "dnsrr")
	env.Heddle(h, "attach", "web", "--network", "gitlab", "--alias", "www.nas", "--alias", "www.printer", "--alias", "www.ci.corp.test")
	web := env.Endpoint(h, "web").IPv4.Addr().String()

	for name, want := range map[string]string{
		"gitlab":  "192.0.2.7", // the network
		"nas":     "192.0.2.7", // the parent of an alias
		"printer": "192.0.2.7", // the same, and the LAN knows it only without a domain
		"ci":      "192.0.2.7", // the parent of an alias, in the host's first search domain
		"wiki":    "192.0.2.7", // a service without backends
		"web":     web,         // it has no IPv6 address, but the search must end here
	} {
		for _, libc := range []string{"glibc", "musl"} {
			got := env.Stdout(h, fmt.Sprintf("ip netns exec web %s %s", filepath.Join(programs, libc), name))
			if strings.TrimPrefix(got, name+": ") != want {
				t.Errorf("%s resolved %s, want %s", libc, got, want)
			}
		}
	}
}
