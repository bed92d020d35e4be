//go:build linux

package resolver

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
)

// FDStore keeps descriptors open while the daemon restarts. The service manager holds copies of
// them (FDSTORE=1 in sd_notify(3)) and passes them to the next daemon. Without a service manager it
// does nothing.
type FDStore struct {
	socket string // NOTIFY_SOCKET, or "" without a service manager
	// inherited holds the unclaimed descriptors from the previous daemon, by short name.
	inherited map[string]*os.File
}

// shortName returns the name under which the service manager stores a descriptor. All names are
// passed in one environment variable, which Linux limits to 128 KiB (execve(2)).
func shortName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return base64.RawURLEncoding.EncodeToString(sum[:shortLength*6/8])
}

const shortLength = 12 // base64 characters

// OpenFDStore takes over the descriptors of the previous daemon. Call it once, early in the
// process: inherited descriptors have the lowest numbers, which some libraries need for their own.
func OpenFDStore() *FDStore {
	s := &FDStore{socket: os.Getenv("NOTIFY_SOCKET"), inherited: map[string]*os.File{}}
	for _, f := range activation.Files(true) {
		name := f.Name()
		f = moveUp(f)
		if len(name) != shortLength { // stored by an early build
			long := name
			name = shortName(long)
			// Remove the old name first, or the service manager would ignore a duplicate.
			if s.removeShort(long) == nil {
				_ = s.putShort(name, f) // on failure, the next daemon opens a new socket
			}
		}

		if old := s.inherited[name]; old != nil {
			old.Close()
		}
		s.inherited[name] = f
	}
	return s
}

// moveUp moves f to a descriptor above the range of select(2), if the process's limit allows it.
func moveUp(f *os.File) *os.File {
	const selectable = 1024 // FD_SETSIZE
	highFD := -1
	err := withFD(f, func(fd int) (err error) {
		highFD, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, selectable)
		return err
	})
	if err != nil {
		return f
	}

	f.Close()
	return os.NewFile(uintptr(highFD), f.Name())
}

// withFD calls fn with the descriptor of f. Unlike File.Fd, it does not change the file's mode.
func withFD(f syscall.Conn, fn func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var fnErr error
	err = raw.Control(func(fd uintptr) { fnErr = fn(int(fd)) })
	return errors.Join(err, fnErr)
}

// take returns the inherited descriptor with the given name, or nil. The caller then owns it.
func (s *FDStore) take(name string) *os.File {
	f := s.inherited[shortName(name)]
	delete(s.inherited, shortName(name))
	return f
}

// put stores a descriptor with the service manager.
func (s *FDStore) put(name string, f *os.File) error { return s.putShort(shortName(name), f) }

// remove deletes a descriptor from the service manager's store.
func (s *FDStore) remove(name string) error { return s.removeShort(shortName(name)) }

func (s *FDStore) putShort(short string, f *os.File) error {
	return withFD(f, func(fd int) error { return s.notify("FDSTORE=1\nFDNAME="+short, fd) })
}

func (s *FDStore) removeShort(short string) error {
	return s.notify("FDSTOREREMOVE=1\nFDNAME=" + short)
}

// RemoveUnclaimed closes and deletes the inherited descriptors that were not taken.
func (s *FDStore) RemoveUnclaimed() (err error) {
	for short, f := range s.inherited {
		f.Close()
		if removeErr := s.removeShort(short); removeErr != nil {
			err = removeErr
		}
	}
	clear(s.inherited)
	return err
}

func (s *FDStore) notify(state string, fds ...int) error {
	if s.socket == "" {
		return nil
	}

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("failed to notify the service manager: %w", err)
	}
	defer unix.Close(fd)

	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	manager := &unix.SockaddrUnix{Name: s.socket}
	if err := unix.Sendmsg(fd, []byte(state), rights, manager, 0); err != nil {
		return fmt.Errorf("failed to notify the service manager: %w", err)
	}
	return nil
}
