// Package sysctl reads and writes kernel parameters under /proc/sys.
package sysctl

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Setting is a path under /proc/sys and a value, such as "net/ipv4/ip_forward=1". It applies to the
// calling thread's network namespace.
type Setting string

// Cut returns the absolute path and the value.
func (s Setting) Cut() (path, value string) {
	at := strings.LastIndexByte(string(s), '=') // a link name may contain '=' too
	return dir + string(s[:at]), string(s[at+1:])
}

const dir = "/proc/sys/"

// Read returns the value of a file under /proc/sys.
func Read(file string) (string, error) { return read(dir + file) }

// Write applies the settings that differ from the current values. It skips those that the kernel
// does not have.
func Write(list []Setting) error {
	for _, s := range list {
		if s.IsSetOrAbsent() {
			continue
		}
		path, value := s.Cut()
		if err := write(path, value); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("failed to write %s: %w", path, err)
		}
	}
	return nil
}

// IsSet reports whether the parameter exists and has the value.
func (s Setting) IsSet() bool {
	path, value := s.Cut()
	got, err := read(path)
	return err == nil && got == value
}

// IsSetOrAbsent reports whether the parameter has the value or does not exist.
func (s Setting) IsSetOrAbsent() bool {
	path, value := s.Cut()
	got, err := read(path)
	return errors.Is(err, os.ErrNotExist) || err == nil && got == value
}

// write is like os.WriteFile but skips registering with the poller, which takes longer than the
// write.
func write(path, value string) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	_, err = unix.Write(fd, []byte(value))
	return err
}

// read reads a short file. It is called often, and os.ReadFile takes twice as long.
func read(path string) (string, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	var b [32]byte
	n, err := unix.Read(fd, b[:])
	return strings.TrimSpace(string(b[:max(0, n)])), err
}
