//go:build unix

package local

import (
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// groupOf returns the group whose members may use the socket, or "" if there is none.
func groupOf(socket string) string {
	const groupReadWrite = 0o060
	info, err := os.Stat(socket)
	if err != nil || info.Mode().Perm()&groupReadWrite != groupReadWrite {
		return ""
	}

	gid := strconv.FormatUint(uint64(info.Sys().(*syscall.Stat_t).Gid), 10)
	if g, err := user.LookupGroupId(gid); err == nil {
		return g.Name
	}
	return gid
}
