//go:build linux

package unixhttp

import (
	"context"
	"fmt"
	"os"
)

// SeenByCaller is a path as the process sees it that has opened the connection of a request. An
// engine may have mounts of its own, as in Ubuntu's snap: at the path that it tells, the host
// has no namespace.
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
