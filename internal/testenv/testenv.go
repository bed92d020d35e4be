// Package testenv skips tests whose requirements the machine does not meet, and says why.
// CI treats every skip as a failure.
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// NeedRoot skips the test unless it runs as root.
func NeedRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("requires root")
	}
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
