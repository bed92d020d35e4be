//go:build linux

package probe_test

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestMain(m *testing.M) {
	probe.Main()
	os.Exit(m.Run())
}

func TestPingLoopback(t *testing.T) {
	testenv.NeedRoot(t)
	for _, addr := range []string{"127.0.0.1", "::1"} {
		args := probe.Args("ping", "-c", "5", "-i", "1ms", addr)
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil || !strings.HasPrefix(string(out), "sent 5, answered 5") {
			t.Errorf("ping %s printed %q, %v; want 5 replies", addr, out, err)
		}
	}
}

func TestAsAnotherUser(t *testing.T) {
	testenv.NeedRoot(t)
	args := probe.Args("as", "65534", "sh", "-c", "id -u; id -G; cat /etc/shadow")
	out, err := exec.Command(args[0], args[1:]...).Output()
	if e, ok := errors.AsType[*exec.ExitError](err); !ok || string(out) != "65534\n65534\n" {
		t.Errorf("got output %q and error %v; want UID and GID 65534, and a failure to read /etc/shadow", out, e)
	}
}
