package disk

import (
	"os"

	"golang.org/x/sys/unix"
)

// Allocate gives a file the blocks between two offsets, so that writes there succeed on a full disk.
// The file's size and contents do not change.
func Allocate(path string, from, to int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	for {
		if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, from, to-from); err != unix.EINTR {
			return err
		}
	}
}
