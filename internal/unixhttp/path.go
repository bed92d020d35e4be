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
	ours, err := os.Readlink("/proc/self/ns/mnt")
	if err != nil {
		return path
	}
	if theirs, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", pid)); err != nil ||
		theirs == ours {
		return path
	}
	return fmt.Sprintf("/proc/%d/root%s", pid, path)
}
