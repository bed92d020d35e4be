//go:build linux

package unixhttp

import (
	"context"
	"fmt"
	"os"
)

// SeenByCaller translates a path in the caller's mount namespace to one that this process can open.
// A container engine may have its own mounts, as Ubuntu's Docker snap does, so the network
// namespace paths that it sends do not exist on the host.
func SeenByCaller(ctx context.Context, path string) string {
	pid := callerOf(ctx).pid
	ownMounts, err := os.Readlink("/proc/self/ns/mnt")
	if err != nil {
		return path
	}
	callerMounts, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil || callerMounts == ownMounts {
		return path
	}
	return fmt.Sprintf("/proc/%d/root%s", pid, path)
}
