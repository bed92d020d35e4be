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

// BigFile is one that a disk has no need of.
type BigFile struct {
	Path string
	Size uint64 // bytes that it takes on the disk
}

const (
	searchTime = time.Second
	worthMuch  = 16 << 20
)

// typeable are names that a shell leaves as they are.
var typeable = regexp.MustCompile(`^[\w/.:@,+=-]+$`)

// biggestLog is the largest file below some directories that is on the disk of another one, as far
// as it is found within a second.
func biggestLog(dataDir string, dirs ...string) (big BigFile) {
	var at syscall.Stat_t
	if syscall.Stat(dataDir, &at) != nil {
		return big
	}
	end := time.Now().Add(searchTime)
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if time.Now().After(end) {
				return fs.SkipAll
			}
			if err != nil || !e.Type().IsRegular() || !typeable.MatchString(path) {
				return nil
			}
			var st syscall.Stat_t
			if syscall.Lstat(path, &st) == nil && st.Dev == at.Dev &&
				uint64(st.Blocks)*512 > big.Size {
				big = BigFile{path, uint64(st.Blocks) * 512}
			}
			return nil
		})
	}
	return big
}

// makeRoom is what to type on a full disk.
func (h Host) makeRoom() string {
	if h.Log.Size < worthMuch {
		return "df -h " + h.DataDir
	}
	return fmt.Sprintf("truncate -s 0 %s   # the largest log there, of %d MiB, if nobody needs it",
		h.Log.Path, h.Log.Size>>20)
}
