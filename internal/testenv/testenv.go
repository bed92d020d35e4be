// Package testenv skips tests whose requirements the machine does not meet, and says why.
// CI treats every skip as a failure.
package testenv

import (
	"os/exec"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that should happen promptly. It detects a hang
// and is not a speed target; those belong in benchmarks. It is below the reconciler's 30-second
// resync, so a missed notification still fails a test.
const Timeout = 15 * time.Second

// NeedRoot skips the test unless it has ip, nft and the capabilities of the machine's root. The user ID
// alone does not tell: root in a container or in a user namespace lacks some of them.
func NeedRoot(t testing.TB) {
	t.Helper()
	needPrivileges(t, lackOfRoot())
}

// NeedNetworkNamespaces skips the test unless it can create, enter, mount and configure network
// namespaces, as root in a user namespace can.
func NeedNetworkNamespaces(t testing.TB) {
	t.Helper()
	needPrivileges(t, lackOfNamespaces())
}

func needPrivileges(t testing.TB, lack error) {
	t.Helper()
	if lack != nil {
		t.Skipf("requires root's capabilities, but %v", lack)
	}
	NeedTools(t, "ip", "nft")
}

// NeedTools skips the test unless every program, given by name or by path, is installed.
func NeedTools(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("requires %s; `make test-all` installs it", program)
		}
	}
}
