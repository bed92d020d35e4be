//go:build linux

package doctor

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/internal/shell"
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
func largestLog(dataDir string, dirs ...string) (largest LargeFile) {
	const blockSize = 512 // the unit of st_blocks
	var data syscall.Stat_t
	if syscall.Stat(dataDir, &data) != nil {
		return largest
	}

	deadline := time.Now().Add(searchTimeout)
	visit := func(path string, entry fs.DirEntry, err error) error {
		if time.Now().After(deadline) {
			return fs.SkipAll
		}
		if err != nil || !entry.Type().IsRegular() || !shellSafe.MatchString(path) {
			return nil
		}

		var file syscall.Stat_t
		if syscall.Lstat(path, &file) != nil || file.Dev != data.Dev {
			return nil
		}
		if size := uint64(file.Blocks) * blockSize; size > largest.Size {
			largest = LargeFile{Path: path, Size: size}
		}
		return nil
	}

	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, visit)
	}
	return largest
}

// freeSpaceCommand returns the command to suggest when the disk is full.
func (h Host) freeSpaceCommand() string {
	if h.LargestLog.Size < minLogSize {
		return "df -h " + shell.Quote(h.DataDir)
	}
	return shell.Command("truncate -s 0 %s   # the largest log on that disk (%d MiB), if it is not needed",
		h.LargestLog.Path, h.LargestLog.Size>>20)
}
