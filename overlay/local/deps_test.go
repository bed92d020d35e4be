package local

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Programs that import the client must not pull in the code that configures the kernel.
func TestImportsNoNetlinkOrDatapath(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatalf("go list failed: %v", err)
	}
	deps := strings.Fields(string(out))
	if !slices.Contains(deps, "github.com/heddle-net/heddle/overlay") {
		t.Fatalf("go list did not report the dependencies: %q", out)
	}
	for _, dep := range deps {
		for _, banned := range []string{"/datapath", "netlink", "netns", "nftables", "ebpf"} {
			if strings.Contains(dep, banned) {
				t.Errorf("the client depends on %s", dep)
			}
		}
	}
}
