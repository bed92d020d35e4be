//go:build linux

package doctor

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"syscall"
	"time"
)

// LargeFile is a log or crash dump that could be deleted to free disk space.
type LargeFile struct {
	Path string
	Size uint64 // disk usage in bytes
}

const (
	searchTimeout = time.Second
	minLogSize    = 16 << 20
)

// shellSafe matches paths that need no quoting in a shell.
var shellSafe = regexp.MustCompile(`^[\w/.:@,+=-]+$`)

// largestLog returns the largest file under dirs that is on the same file system as dataDir. It
// stops searching after searchTimeout.
func largestLog(dataDir string, dirs ...string) (big LargeFile) {
	var at syscall.Stat_t
	if syscall.Stat(dataDir, &at) != nil {
		return big
	}
	end := time.Now().Add(searchTimeout)
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if time.Now().After(end) {
				return fs.SkipAll
			}
			if err != nil || !e.Type().IsRegular() || !shellSafe.MatchString(path) {
				return nil
			}
			var st syscall.Stat_t
			if syscall.Lstat(path, &st) == nil && st.Dev == at.Dev &&
				uint64(st.Blocks)*512 > big.Size {
				big = LargeFile{path, uint64(st.Blocks) * 512}
			}
			return nil
		})
	}
	return big
}

// freeSpaceCommand returns the command to suggest when the disk is full.
func (h Host) freeSpaceCommand() string {
	if h.Log.Size < minLogSize {
		return "df -h " + h.DataDir
	}
	return fmt.Sprintf("truncate -s 0 %s   # the largest log on that disk (%d MiB), if it is not needed",
		h.Log.Path, h.Log.Size>>20)
}
