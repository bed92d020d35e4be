//go:build linux

package resolvmount

import (
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// maxSteps ends the walk through a loop of symbolic links.
const maxSteps = 256

// walk resolves a file as a process with the given root directory would, and returns each
// directory, symbolic link and file on the way. The last is the result, which may not exist.
//
// openat2(2) could do this, but the unit's RestrictSUIDSGID= blocks it.
func walk(root, file string) (steps []string) {
	dir, rest := "/", file
	for rest != "" && len(steps) < maxSteps {
		var name string
		name, rest, _ = strings.Cut(strings.TrimLeft(rest, "/"), "/")
		next := path.Join(dir, name)
		steps = append(steps, next)

		target, err := os.Readlink(path.Join(root, next))
		if err != nil {
			dir = next
			continue
		}
		if path.IsAbs(target) {
			dir = "/"
		}
		rest = strings.TrimSuffix(target+"/"+rest, "/")
	}
	return steps
}

// fileID identifies a file or a namespace. It is zero for one that does not exist.
type fileID struct{ device, inode uint64 }

// resolve identifies the file that a process with the given root directory would open.
func resolve(root, file string) fileID {
	steps := walk(root, file)
	return lstat(path.Join(root, steps[len(steps)-1]))
}

func stat(file string) fileID  { return identify(file, 0) }
func lstat(file string) fileID { return identify(file, unix.AT_SYMLINK_NOFOLLOW) }

func identify(file string, flags int) fileID {
	var s unix.Stat_t
	if unix.Fstatat(unix.AT_FDCWD, file, &s, flags) != nil {
		return fileID{}
	}
	return fileID{device: s.Dev, inode: s.Ino}
}
