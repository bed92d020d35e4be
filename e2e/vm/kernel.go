//go:build linux

package vm

import (
	"os"
	"path/filepath"
)

// Kernel selects one of Debian's kernels. The zero value is Debian 12's own, on amd64. The images of
// the others have neither Docker nor firewalld.
type Kernel string

// These are the arguments of tools/vm-image.sh.
const (
	Linux510 Kernel = "5.10"
	Linux612 Kernel = "6.12"
	ARM64    Kernel = "arm64" // needs `make build-arm64`
)

// machine returns the qemu command for the kernel's architecture, and the name of its serial console.
func (k Kernel) machine() (command []string, console string) {
	if k == ARM64 {
		return []string{"qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72"}, "ttyAMA0"
	}
	return []string{"qemu-system-x86_64", "-machine", "q35", "-cpu", "Nehalem"}, "ttyS0"
}

// programs returns the paths of heddle, relative to the repository, and of the agent.
func (k Kernel) programs(repo string) (heddle, agent string, err error) {
	if k == ARM64 {
		return "bin/arm64/heddle", filepath.Join(repo, "bin/arm64/vm-agent"), nil
	}
	agent, err = os.Executable()
	return "bin/heddle", agent, err
}
