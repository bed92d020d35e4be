// Package sysctl reads and writes settings of the kernel, as sysctl(8) does.
package sysctl

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Setting is a file under /proc/sys with its value, as sysctl.conf(5) has it:
// net/ipv4/ip_forward=1. It is that of the calling thread's namespace.
type Setting string

// Cut is the path of the file, and the value.
func (s Setting) Cut() (path, value string) {
	at := strings.LastIndexByte(string(s), '=') // a link's name may have one too
	return dir + string(s[:at]), string(s[at+1:])
}

const dir = "/proc/sys/"

// Read is the value that a file under /proc/sys has.
func Read(file string) (string, error) { return read(dir + file) }

// Write writes what differs. What this kernel does not have is left out.
func Write(list []Setting) error {
	for _, s := range list {
		if s.Holds() {
			continue
		}
		path, value := s.Cut()
		if err := write(path, value); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("write %s: %w", path, err)
		}
	}
	return nil
}

// Is says whether the setting has the value.
func (s Setting) Is() bool {
	path, value := s.Cut()
	is, err := read(path)
	return err == nil && is == value
}

// Holds says whether the setting is as wanted, or does not exist.
func (s Setting) Holds() bool {
	path, value := s.Cut()
	is, err := read(path)
	return errors.Is(err, os.ErrNotExist) || err == nil && is == value
}

// write is os.WriteFile without the poller, which takes longer than the writing.
func write(path, value string) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	_, err = unix.Write(fd, []byte(value))
	return err
}

// read reads a short file. It is done often: os.ReadFile takes twice as long.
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
